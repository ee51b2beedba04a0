// The members of one run, and their clients. A member is not started on a port that is in use, so a
// load cannot reach a server that this program did not start.

package launcher

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	// etcd reads its whole database before it serves, and a join copies all of it.
	StartPatience = 20 * time.Minute
	// For a change of the leader or of the members.
	changePatience = time.Minute
	// After this time, a get of a starting member is repeated on a new connection.
	getTimeout = 10 * time.Second
)

// LargeQuotaFlag is for data that may exceed etcd's default quota of 2 GiB.
const LargeQuotaFlag = "--quota-backend-bytes=68719476736"

// A Cluster's members are numbered from 0. A member that joins has the number Size.
type Cluster struct {
	Target     Target
	Size, Port int
	Flags      []string
	// Dir has one data directory for each member. TempDir contains it, and is for other files.
	Dir, TempDir string
	// For this program's clients, and for commands. Both are nil without TLS.
	TLS         *tls.Config
	ClientFlags []string
	hasPeerTLS  bool

	// A benchmark may replace these two, to put a network between the members or to wrap their commands.
	PeerHosts    func(member int) (dialled, listening string)
	LaunchMember func(member int, command *exec.Cmd) error

	// The members, and then any other programs of the run.
	Group
}

// WithCluster provides a cluster that has not started, and afterwards removes its servers and data.
// The logs' names begin with name. The context of use ends if a member exits by itself.
func (o Options) WithCluster(ctx context.Context, t Target, size int, name string, use func(context.Context, *Cluster) error) (err error) {
	dir, err := os.MkdirTemp(o.Data, "bench-")
	if err != nil {
		return err
	}
	ctx, abort := context.WithCancelCause(ctx)
	c := &Cluster{Target: t, Size: size, Port: o.Port, Dir: filepath.Join(dir, "members"), TempDir: dir}
	c.Group = Group{LogStem: filepath.Join(o.Out, name), Abort: abort}
	c.PeerHosts = func(int) (string, string) { return "127.0.0.1", "127.0.0.1" }
	c.LaunchMember = func(member int, command *exec.Cmd) error { return c.Launch(MemberName(member), command) }
	defer func() {
		// The cause says more than the call that has noticed it.
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		abort(nil)
		err = errors.Join(err, c.Stop(0, syscall.SIGKILL), os.RemoveAll(dir))
	}()

	if err := os.Mkdir(c.Dir, 0o700); err != nil {
		return err
	}
	return use(ctx, c)
}

func MemberName(member int) string { return fmt.Sprint("m", member) }

func (c *Cluster) DataDir(member int) string       { return filepath.Join(c.Dir, MemberName(member)) }
func (c *Cluster) ClientAddress(member int) string { return fmt.Sprint("127.0.0.1:", c.Port+2*member) }
func (c *Cluster) PeerPort(member int) int         { return c.Port + 2*member + 1 }

func (c *Cluster) ClientURL(member int) string {
	return urlOf(c.ClientAddress(member), c.TLS != nil)
}

func (c *Cluster) ClientURLs() []string {
	var urls []string
	for member := range c.Size {
		urls = append(urls, c.ClientURL(member))
	}
	return urls
}

// PeerURL is the URL that the other members dial.
func (c *Cluster) PeerURL(member int) string {
	dialled, _ := c.PeerHosts(member)
	return urlOf(fmt.Sprint(dialled, ":", c.PeerPort(member)), c.hasPeerTLS)
}

func urlOf(address string, hasTLS bool) string {
	if hasTLS {
		return "https://" + address
	}
	return "http://" + address
}

// MemberFlags places a member in a cluster of that size, for a start or for a restore.
func (c *Cluster) MemberFlags(member, size int) []string {
	var peers []string
	for peer := range size {
		peers = append(peers, MemberName(peer)+"="+c.PeerURL(peer))
	}
	return []string{
		"--name=" + MemberName(member),
		"--data-dir=" + c.DataDir(member),
		"--initial-advertise-peer-urls=" + c.PeerURL(member),
		"--initial-cluster=" + strings.Join(peers, ","),
	}
}

// Start returns when every member has answered a linearizable get.
func (c *Cluster) Start(ctx context.Context) error {
	for member := range c.Size {
		if err := c.Spawn(member, c.Size, "new"); err != nil {
			return err
		}
	}
	return c.awaitAll(ctx)
}

// Spawn starts one member of a cluster of that size. The state is "new" or "existing".
func (c *Cluster) Spawn(member, size int, state string) error {
	_, listening := c.PeerHosts(member)
	peerAddress := fmt.Sprint(listening, ":", c.PeerPort(member))
	for _, address := range []string{c.ClientAddress(member), peerAddress} {
		listener, err := net.Listen("tcp", address)
		if err != nil {
			return fmt.Errorf("%w; choose other ports with --port", err)
		}
		if err := listener.Close(); err != nil {
			return err
		}
	}

	flags := append(c.MemberFlags(member, size),
		"--listen-client-urls="+c.ClientURL(member),
		"--advertise-client-urls="+c.ClientURL(member),
		"--listen-peer-urls="+urlOf(peerAddress, c.hasPeerTLS),
		"--initial-cluster-state="+state)
	return c.LaunchMember(member, exec.Command(c.Target.Binary, append(flags, c.Flags...)...))
}

// Connect opens a connection to each of the members. The client's calls end with the context.
func (c *Cluster) Connect(ctx context.Context, members ...int) (*clientv3.Client, error) {
	var endpoints []string
	for _, member := range members {
		endpoints = append(endpoints, c.ClientURL(member))
	}
	return c.ConnectWith(ctx, clientv3.Config{Endpoints: endpoints})
}

// ConnectWith is for a client with more settings than its endpoints.
func (c *Cluster) ConnectWith(ctx context.Context, config clientv3.Config) (*clientv3.Client, error) {
	config.Context = ctx
	config.TLS = c.TLS
	config.Logger = zap.NewNop()
	return clientv3.New(config)
}

func (c *Cluster) awaitAll(ctx context.Context) error {
	for member := range c.Size {
		if _, err := c.AwaitGet(ctx, member, 0); err != nil {
			return err
		}
	}
	return nil
}

// AwaitGet waits until the member answers a get with at least this revision, and returns the revision.
func (c *Cluster) AwaitGet(ctx context.Context, member int, atLeast int64, options ...clientv3.OpOption) (int64, error) {
	var revision int64
	err := Retry(ctx, StartPatience, func(ctx context.Context) error {
		// gRPC would wait a second after a refused connection.
		probe, err := net.Dial("tcp", c.ClientAddress(member))
		if err != nil {
			return err
		}
		probe.Close()

		ctx, cancel := context.WithTimeout(ctx, getTimeout)
		defer cancel()
		client, err := c.Connect(ctx, member)
		if err != nil {
			return err
		}
		defer client.Close()
		response, err := client.Get(ctx, "health", options...)
		if err != nil {
			return err
		}
		if revision = response.Header.Revision; revision < atLeast {
			return fmt.Errorf("it has revision %d of %d", revision, atLeast)
		}
		return nil
	})
	if err != nil {
		return 0, fmt.Errorf("%s does not serve: %w", MemberName(member), err)
	}
	return revision, nil
}

// LeadFromFirst makes the first member the leader, and returns its term. A call costs more through
// a follower, so runs with different leaders would not be comparable.
func (c *Cluster) LeadFromFirst(ctx context.Context) (term uint64, err error) {
	err = Retry(ctx, changePatience, func(ctx context.Context) error {
		var first uint64
		for member := range c.Size {
			client, err := c.Connect(ctx, member)
			if err != nil {
				return err
			}
			defer client.Close()
			status, err := client.Status(ctx, c.ClientAddress(member))
			if err != nil {
				return err
			}
			if member == 0 {
				first, term = status.Header.MemberId, status.RaftTerm
			}
			if status.Leader != status.Header.MemberId {
				continue
			}
			if member == 0 {
				return nil
			}
			if _, err := client.MoveLeader(ctx, first); err != nil {
				return fmt.Errorf("moving the leader: %w", err)
			}
		}
		return fmt.Errorf("%s has not become the leader", MemberName(0))
	})
	return term, err
}

// AddLearner announces one more member and returns its id, but does not start it.
func (c *Cluster) AddLearner(ctx context.Context, client *clientv3.Client) (uint64, error) {
	var added *clientv3.MemberAddResponse
	// A cluster refuses new members until its own have been connected for five seconds.
	err := Retry(ctx, changePatience, func(ctx context.Context) (err error) {
		added, err = client.MemberAddAsLearner(ctx, []string{c.PeerURL(c.Size)})
		return err
	})
	if err != nil {
		return 0, err
	}
	// The learner may ask any member for the list, so each must have applied the change.
	return added.Member.ID, c.awaitAll(ctx)
}

// StartLearner returns when the added member serves this revision.
func (c *Cluster) StartLearner(ctx context.Context, revision int64) error {
	if err := c.Spawn(c.Size, c.Size+1, "existing"); err != nil {
		return err
	}
	_, err := c.AwaitGet(ctx, c.Size, revision, clientv3.WithSerializable())
	return err
}

// RemoveLearner kills the added member, and deletes its data.
func (c *Cluster) RemoveLearner(ctx context.Context, client *clientv3.Client, id uint64) error {
	if err := errors.Join(c.Stop(c.Size, syscall.SIGKILL), os.RemoveAll(c.DataDir(c.Size))); err != nil {
		return err
	}
	_, err := client.MemberRemove(ctx, id)
	return err
}
