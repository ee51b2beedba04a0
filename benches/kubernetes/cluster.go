// The servers of one run, which listen on loopback or on the simulated link, and their clients.

package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os/exec"
	"path/filepath"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"stele.dev/launcher"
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
	// Ends the run.
	abort context.CancelCauseFunc
	// The members, and then any API servers or busy loops.
	launcher.Group
	// Both are nil without simulated delays. Each member has its own disk.
	link  *link
	disks []disk
	// The directory of each member's cgroup, or nil.
	cgroups []string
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

func (c *cluster) scheme() string {
	if c.tls != nil {
		return "https"
	}
	return "http"
}

func (c *cluster) url(address string) string { return c.scheme() + "://" + address }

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
	var all []launcher.Member
	for other := range size {
		all = append(all, launcher.Member{
			Name:          memberName(other),
			DataDir:       c.dataDir(other),
			ClientURL:     url.URL{Scheme: c.scheme(), Host: c.clientAddress(other)},
			PeerURL:       url.URL{Scheme: c.scheme(), Host: c.peerAddress(other)},
			ListenPeerURL: url.URL{Scheme: c.scheme(), Host: c.peerListenAddress(other)},
		})
	}
	flags := append([]string{"--initial-cluster-state=" + state}, c.flags...)
	command, err := all[member].Command(c.target.binary, all, flags...)
	if err != nil {
		return err
	}

	if c.cgroups != nil {
		command = inCgroup(c.cgroups[member], command)
	}
	if c.disks == nil {
		return c.Launch(memberName(member), command)
	}
	return c.LaunchWith(memberName(member), command, func(command *exec.Cmd, exited <-chan struct{}) error {
		return c.disks[member].start(command, exited, c.abort)
	})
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
