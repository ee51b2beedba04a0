// The members of a group, with calls that fail the row instead of returning an error.

package main

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"os"
	"slices"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"stele.dev/benches/launcher"
	"stele.dev/benches/proc"
)

// The table numbers its own data sets below this.
const firstSetOfRows = 100

type cluster struct {
	*launcher.Cluster
	// Ends with the group, at its timeout, or when a member exits by itself.
	ctx context.Context
	// Uses all members, unless a setup has replaced it. Each start replaces it.
	client *clientv3.Client
	shape  shape

	// The usage at the end of the last wait for quiet.
	settled proc.Usage
	// The default length of that wait, after writes.
	quiet time.Duration

	nextSet int
	// The steps that follow the measurement of the current row.
	afterRow []func()
}

// newCluster prepares the members, but does not start them.
func newCluster(ctx context.Context, o options, g group, members *launcher.Cluster) *cluster {
	c := &cluster{Cluster: members, ctx: ctx, shape: o.shape, quiet: o.quiet, nextSet: firstSetOfRows}
	c.CopiesLogs = true
	c.Flags = slices.Clone(g.flags)
	if o.scale > 1 || o.valueFactor > 1 {
		c.Flags = append(c.Flags, launcher.LargeQuotaFlag)
	}
	if g.hasTLS {
		// RSA's signatures are most of a handshake's cost.
		check(c.UseTLS(must(rsa.GenerateKey(rand.Reader, 2048)), false))
	}
	return c
}

// firstURL is for the calls that address one member.
func (c *cluster) firstURL() string {
	return c.ClientURL(0)
}

func (c *cluster) start() {
	check(c.Start(c.ctx))
	c.replaceClient(clientv3.Config{Endpoints: c.ClientURLs()})
}

func (c *cluster) connect(config clientv3.Config) *clientv3.Client {
	return must(c.ConnectWith(c.ctx, config))
}

func (c *cluster) replaceClient(config clientv3.Config) {
	c.closeClient()
	c.client = c.connect(config)
}

func (c *cluster) closeClient() {
	if c.client != nil {
		c.client.Close()
		c.client = nil
	}
}

func (c *cluster) stop(signal syscall.Signal) {
	c.closeClient()
	check(c.Stop(0, signal))
}

func (c *cluster) restart() {
	c.stop(syscall.SIGTERM)
	c.start()
}

// wipe kills the members and deletes their data.
func (c *cluster) wipe() {
	c.stop(syscall.SIGKILL)
	for member := range c.Size {
		check(os.RemoveAll(c.DataDir(member)))
	}
}

// restore makes each member's directory from a snapshot file. The tool's costs count as the members'.
func (c *cluster) restore(file string) {
	for member := range c.Size {
		// etcdutl does not bump the revision by default, and both tools must do the same work.
		command := c.Target.Tool(c.ctx, "etcdutl", "snapshot", "restore", file, "--bump-revision=0")
		command.Args = append(command.Args, c.MemberFlags(member, c.Size)...)
		if output, err := command.CombinedOutput(); err != nil {
			fail("%s snapshot restore: %w\n%s", command.Path, err, output)
		}
		c.Ended.AddEnded(command.ProcessState)
	}
}

// sleep fails if the group ends first.
func (c *cluster) sleep(length time.Duration) {
	if !launcher.Sleep(c.ctx, length) {
		check(c.ctx.Err())
	}
}
