// Starts, stops and restores the members of a group. They listen only on loopback, and the launcher
// refuses a port that is in use, so the load cannot reach a server that this program did not start.

package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"stele.dev/launcher"
)

// etcd reads its whole database before it serves.
const startTimeout = 3 * time.Minute

// For data that may exceed etcd's default quota of 2 GiB.
const largeQuota = "--quota-backend-bytes=68719476736"

// The table numbers its own data sets below this.
const firstSetOfRows = 100

type cluster struct {
	// Ends with the group, at its timeout, or when a member exits by itself.
	ctx context.Context
	// Uses all members. Each start replaces it.
	client *clientv3.Client
	shape  shape
	target target

	dir       string
	members   []launcher.Member
	flags     []string
	tls       *tls.Config
	processes launcher.Group

	// The total usage of the processes that have ended.
	ended usage
	// The usage at the end of the last wait for quiet.
	settled usage
	// The default length of that wait, after writes.
	quiet time.Duration

	nextSet int
	// The steps that follow the measurement of the current row.
	afterRow []func()
}

// newCluster prepares the members, but does not start them. They keep their data in dir.
func newCluster(ctx context.Context, o options, t target, g group, dir string, onExit func(error)) *cluster {
	c := &cluster{
		ctx:     ctx,
		shape:   o.shape,
		target:  t,
		dir:     dir,
		flags:   slices.Clone(g.flags),
		quiet:   o.quiet,
		nextSet: firstSetOfRows,
		processes: launcher.Group{
			LogStem:    filepath.Join(o.out, g.name+"-"+t.name),
			CopiesLogs: true,
			OnExit:     onExit,
		},
	}
	if o.scale > 1 || o.valueFactor > 1 {
		c.flags = append(c.flags, largeQuota)
	}
	scheme := "http"
	if g.hasTLS {
		scheme = "https"
		c.useTLS()
	}

	for i := range o.members {
		name := fmt.Sprint("m", i)
		peerURL := loopback("http", o.port+2*i+1)
		c.members = append(c.members, launcher.Member{
			Name:          name,
			DataDir:       filepath.Join(dir, name),
			ClientURL:     loopback(scheme, o.port+2*i),
			PeerURL:       peerURL,
			ListenPeerURL: peerURL,
		})
	}
	return c
}

func loopback(scheme string, port int) url.URL {
	return url.URL{Scheme: scheme, Host: fmt.Sprint("127.0.0.1:", port)}
}

// removeOldLogs leaves only the last run in the logs, because the launcher appends to them.
func (c *cluster) removeOldLogs() {
	for _, member := range c.members {
		err := os.Remove(c.processes.LogFile(member.Name))
		if !errors.Is(err, fs.ErrNotExist) {
			check(err)
		}
	}
}

func (c *cluster) clientURLs() []string {
	var urls []string
	for _, member := range c.members {
		urls = append(urls, member.ClientURL.String())
	}
	return urls
}

// firstURL is for the calls that address one member.
func (c *cluster) firstURL() string {
	return c.members[0].ClientURL.String()
}

// start returns once each member has answered a linearizable get.
func (c *cluster) start() {
	for _, member := range c.members {
		command := must(member.Command(c.target.binary, c.members, c.flags...))
		check(c.processes.Launch(member.Name, command))
	}

	deadline := time.Now().Add(startTimeout)
	for _, member := range c.members {
		for !c.answers(member) {
			if time.Now().After(deadline) {
				fail("%s has not answered within %v of its start", member.Name, startTimeout)
			}
			// Rows measure starts of some 50 ms.
			c.sleep(2 * time.Millisecond)
		}
	}
	c.client = c.connect(clientv3.Config{Endpoints: c.clientURLs()})
}

func (c *cluster) answers(member launcher.Member) bool {
	// gRPC would pause for a second after a refused connection.
	probe, err := net.Dial("tcp", member.ClientURL.Host)
	if err != nil {
		return false
	}
	probe.Close()

	client := c.connect(clientv3.Config{Endpoints: []string{member.ClientURL.String()}})
	defer client.Close()
	ctx, cancel := context.WithTimeout(c.ctx, 10*time.Second)
	defer cancel()
	_, err = client.Get(ctx, "ready")
	return err == nil
}

func (c *cluster) connect(config clientv3.Config) *clientv3.Client {
	config.Context = c.ctx
	config.TLS = c.tls
	config.Logger = zap.NewNop()
	return must(clientv3.New(config))
}

func (c *cluster) stop(signal syscall.Signal) {
	if c.client != nil {
		c.client.Close()
		c.client = nil
	}
	stopped := slices.Clone(c.processes.Running)
	check(c.processes.Stop(0, signal))
	for _, process := range stopped {
		c.ended.addEnded(process.State)
	}
}

func (c *cluster) restart() {
	c.stop(syscall.SIGTERM)
	c.start()
}

// wipe kills the members and deletes their data.
func (c *cluster) wipe() {
	c.stop(syscall.SIGKILL)
	for _, member := range c.members {
		check(os.RemoveAll(member.DataDir))
	}
}

// restore makes each member's directory from a snapshot file. The tool's costs count as the members'.
func (c *cluster) restore(file string) {
	var peers []string
	for _, member := range c.members {
		peers = append(peers, member.Name+"="+member.PeerURL.String())
	}
	for _, member := range c.members {
		command := exec.CommandContext(c.ctx, c.target.restoreTool(), "snapshot", "restore", file,
			"--bump-revision=0", // As etcdutl does by default, so that both tools do the same work.
			"--name="+member.Name,
			"--data-dir="+member.DataDir,
			"--initial-advertise-peer-urls="+member.PeerURL.String(),
			"--initial-cluster="+strings.Join(peers, ","))
		command.Env = launcher.Environment()
		if output, err := command.CombinedOutput(); err != nil {
			fail("%s snapshot restore: %w\n%s", command.Path, err, output)
		}
		c.ended.addEnded(command.ProcessState)
	}
}

// sleep fails if the group ends first.
func (c *cluster) sleep(length time.Duration) {
	select {
	case <-c.ctx.Done():
		check(c.ctx.Err())
	case <-time.After(length):
	}
}
