// Starts and stops the servers of one run. They listen on loopback or on the simulated link, and end
// with this program.

package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

// etcd reads its whole database before it serves, and a join copies all of it.
const startPatience = 20 * time.Minute

// Enough for the largest profile with its history and a neighbour.
const largeQuotaFlag = "--quota-backend-bytes=68719476736"

type cluster struct {
	target target
	size   int
	port   int
	flags  []string
	// For this program's clients and for stele's commands. Both are nil without TLS.
	tls         *tls.Config
	clientFlags []string
	// Has one data directory for each member.
	dir string
	// A member's log file is this path with the member's name added.
	logStem string
	// Ends the run, if a member exits by itself.
	abort context.CancelCauseFunc
	// The members, and then any API servers or busy loops.
	running []*process
	// Both are nil without simulated delays. Each member has its own disk.
	link  *link
	disks []disk
	// The directory of each member's cgroup, or nil.
	cgroups []string
}

type process struct {
	*os.Process
	isStopping atomic.Bool
	exited     chan struct{}
}

func serverFlags(o options, p profile, t target) []string {
	flags := []string{largeQuotaFlag}
	if t.isStele() {
		flags = append(flags, p.steleFlags...)
	}
	switch t.name {
	case "stele":
		flags = append(flags, o.steleFlags...)
	case "turns":
		flags = append(flags, "--stele-take-turns="+quotaPrefix)
		flags = append(flags, o.steleFlags...)
	case "nothing":
		flags = append(flags, "--serve-nothing", fmt.Sprint("--keys=", p.pods), fmt.Sprint("--value-bytes=", p.podBytes))
	}
	return flags
}

// environment leaves out the variables of etcd and etcdctl, which would change the servers.
func environment() []string {
	return slices.DeleteFunc(os.Environ(), func(entry string) bool { return strings.HasPrefix(entry, "ETCD") })
}

func memberName(member int) string { return fmt.Sprint("member-", member) }

func (c *cluster) clientAddress(member int) string { return fmt.Sprint("127.0.0.1:", c.port+2*member) }
func (c *cluster) peerPort(member int) int         { return c.port + 2*member + 1 }
func (c *cluster) dataDir(member int) string       { return filepath.Join(c.dir, memberName(member)) }

// peerAddress is the address that the other members dial.
func (c *cluster) peerAddress(member int) string {
	if c.link != nil {
		return fmt.Sprint(farHost(member), ":", c.peerPort(member))
	}
	return c.peerListenAddress(member)
}

func (c *cluster) peerListenAddress(member int) string {
	if c.link != nil {
		return fmt.Sprint(nearHost, ":", c.peerPort(member))
	}
	return fmt.Sprint("127.0.0.1:", c.peerPort(member))
}

func (c *cluster) url(address string) string {
	if c.tls != nil {
		return "https://" + address
	}
	return "http://" + address
}

// start returns when every member has answered a linearizable get.
func (c *cluster) start(ctx context.Context) error {
	for member := range c.size {
		if err := c.spawn(member, c.size, "new"); err != nil {
			return err
		}
	}
	for member := range c.size {
		if _, err := c.awaitGet(ctx, member, 0); err != nil {
			return err
		}
	}
	return nil
}

func (c *cluster) spawn(member, size int, state string) error {
	// Otherwise the load could reach a server that this program did not start.
	for _, address := range []string{c.clientAddress(member), c.peerListenAddress(member)} {
		listener, err := net.Listen("tcp", address)
		if err != nil {
			return fmt.Errorf("%w; choose other ports with --port", err)
		}
		listener.Close()
	}
	var everyone []string
	for other := range size {
		everyone = append(everyone, memberName(other)+"="+c.url(c.peerAddress(other)))
	}
	command := exec.Command(c.target.binary, append([]string{
		"--name=" + memberName(member),
		"--data-dir=" + c.dataDir(member),
		"--listen-client-urls=" + c.url(c.clientAddress(member)),
		"--advertise-client-urls=" + c.url(c.clientAddress(member)),
		"--listen-peer-urls=" + c.url(c.peerListenAddress(member)),
		"--initial-advertise-peer-urls=" + c.url(c.peerAddress(member)),
		"--initial-cluster=" + strings.Join(everyone, ","),
		"--initial-cluster-state=" + state,
	}, c.flags...)...)
	if c.cgroups != nil {
		command = inCgroup(c.cgroups[member], command)
	}
	if c.disks != nil {
		return c.launch(memberName(member), command, &c.disks[member])
	}
	return c.launch(memberName(member), command, nil)
}

// launch starts a server that ends with the cluster. If the disk is nil, syncs are not delayed.
func (c *cluster) launch(name string, command *exec.Cmd, d *disk) error {
	log, err := os.OpenFile(c.logStem+"-"+name+".log", os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	command.Env, command.Stdout, command.Stderr = environment(), log, log
	// In its own process group, the server does not get the terminal's Ctrl-C.
	command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	exited := make(chan struct{})
	if d != nil {
		err = d.start(command, exited, c.abort)
	} else {
		err = command.Start()
	}
	if err != nil {
		return err
	}
	p := &process{Process: command.Process, exited: exited}
	c.running = append(c.running, p)
	go func() {
		if err := command.Wait(); !p.isStopping.Load() {
			c.abort(fmt.Errorf("%s has exited (%v); see %s", name, err, log.Name()))
		}
		close(p.exited)
	}()
	return nil
}

// stop ends the members from this one on.
func (c *cluster) stop(first int, signal syscall.Signal) error {
	var failure error
	for _, p := range c.running[first:] {
		p.isStopping.Store(true)
		if err := p.Signal(signal); err != nil && !errors.Is(err, os.ErrProcessDone) {
			failure = err
		}
	}
	for _, p := range c.running[first:] {
		select {
		case <-p.exited:
		case <-time.After(2 * time.Minute):
			failure = errors.Join(fmt.Errorf("process %d ignores the signal %q", p.Pid, signal), p.Kill())
		}
	}
	c.running = c.running[:first]
	return failure
}

// connect opens a connection to each of the members. The client's calls end with the context.
func (c *cluster) connect(ctx context.Context, members ...int) (*clientv3.Client, error) {
	var endpoints []string
	for _, member := range members {
		endpoints = append(endpoints, c.url(c.clientAddress(member)))
	}
	return clientv3.New(clientv3.Config{Context: ctx, Endpoints: endpoints, TLS: c.tls, Logger: zap.NewNop()})
}

// connectFrom opens a connection to the member from this source address.
func (c *cluster) connectFrom(ctx context.Context, source netip.Addr, member int) (*clientv3.Client, error) {
	dial := func(ctx context.Context, address string) (net.Conn, error) { return dialFrom(ctx, source, address) }
	return clientv3.New(clientv3.Config{
		Context:     ctx,
		Endpoints:   []string{c.url(c.clientAddress(member))},
		TLS:         c.tls,
		Logger:      zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial)},
	})
}

// awaitGet waits until the member answers a get with at least this revision, and returns the revision.
func (c *cluster) awaitGet(ctx context.Context, member int, atLeast int64, options ...clientv3.OpOption) (int64, error) {
	var revision int64
	err := retry(ctx, startPatience, func(ctx context.Context) error {
		// gRPC would wait a second after a refused connection.
		probe, err := net.Dial("tcp", c.clientAddress(member))
		if err != nil {
			return err
		}
		probe.Close()
		client, err := c.connect(ctx, member)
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
		return 0, fmt.Errorf("%s does not serve: %w", memberName(member), err)
	}
	return revision, nil
}

// leadFromFirst makes the first member the leader, and returns its term. A call costs more through
// a follower, so runs with different leaders would not be comparable.
func (c *cluster) leadFromFirst(ctx context.Context) (term uint64, err error) {
	err = retry(ctx, callTimeout, func(ctx context.Context) error {
		var first uint64
		for member := range c.size {
			client, err := c.connect(ctx, member)
			if err != nil {
				return err
			}
			defer client.Close()
			status, err := client.Status(ctx, c.clientAddress(member))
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
		return fmt.Errorf("%s has not become the leader", memberName(0))
	})
	return term, err
}

// metric reads a metric without labels.
func (c *cluster) metric(ctx context.Context, member int, name string) (float64, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, c.url(c.clientAddress(member))+"/metrics", nil)
	if err != nil {
		return 0, err
	}
	transport := &http.Transport{TLSClientConfig: c.tls, DisableKeepAlives: true, DisableCompression: true}
	response, err := (&http.Client{Transport: transport, Timeout: callTimeout}).Do(request)
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return 0, err
	}
	return numberAfter(string(text), "\n"+name+" ", 0)
}
