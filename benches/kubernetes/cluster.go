// Adds to a cluster what only this benchmark needs: delays, cgroups, metrics and source addresses.

package main

import (
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os/exec"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"stele.dev/benches/launcher"
	"stele.dev/benches/proc"
)

const evictionInterval = 3 * time.Second

type cluster struct {
	*launcher.Cluster
	// Both are nil without simulated delays. Each member has its own disk.
	link  *link
	disks []disk
	// The directory of each member's cgroup, or nil.
	cgroups []string
}

// withCluster provides a cluster that has not started, and afterwards removes its servers and data.
func withCluster(ctx context.Context, o options, p profile, t launcher.Target, name string, use func(context.Context, *cluster) error) error {
	return o.WithCluster(ctx, t, o.members, name, func(ctx context.Context, members *launcher.Cluster) error {
		c := &cluster{Cluster: members}
		c.Flags = serverFlags(o, p, t)
		c.PeerHosts = c.peerHosts
		c.LaunchMember = c.launchMember
		if o.hasTLS {
			key, err := newKey()
			if err != nil {
				return err
			}
			if err := c.UseTLS(key, true); err != nil {
				return err
			}
		}
		return use(ctx, c)
	})
}

func newKey() (*ecdsa.PrivateKey, error) { return ecdsa.GenerateKey(elliptic.P256(), rand.Reader) }

func serverFlags(o options, p profile, t launcher.Target) []string {
	flags := []string{launcher.LargeQuotaFlag}
	if t.Name != "etcd" {
		flags = append(flags, p.steleFlags...)
	}
	switch t.Name {
	case "stele":
		flags = append(flags, o.steleFlags...)
	case "turns":
		flags = append(flags, "--stele-take-turns="+quotaPrefix)
		flags = append(flags, o.steleFlags...)
	}
	return flags
}

func (c *cluster) peerHosts(member int) (dialled, listening string) {
	if c.link != nil {
		return farHost(member), nearHost
	}
	return "127.0.0.1", "127.0.0.1"
}

func (c *cluster) launchMember(member int, command *exec.Cmd) error {
	if c.cgroups != nil {
		command = inCgroup(c.cgroups[member], command)
	}
	if c.disks == nil {
		return c.Launch(launcher.MemberName(member), command)
	}
	return c.LaunchWith(launcher.MemberName(member), command, func(command *exec.Cmd, exited <-chan struct{}) error {
		return c.disks[member].start(command, exited, c.Abort)
	})
}

// connectFrom opens a connection to the member from this source address.
func (c *cluster) connectFrom(ctx context.Context, source netip.Addr, member int) (*clientv3.Client, error) {
	dial := func(ctx context.Context, address string) (net.Conn, error) { return dialFrom(ctx, source, address) }
	return c.ConnectWith(ctx, clientv3.Config{
		Endpoints:   []string{c.ClientURL(member)},
		DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial)},
	})
}

// metric reads a metric without labels.
func (c *cluster) metric(ctx context.Context, member int, name string) (float64, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, c.ClientURL(member)+"/metrics", nil)
	if err != nil {
		return 0, err
	}
	transport := &http.Transport{TLSClientConfig: c.TLS, DisableKeepAlives: true, DisableCompression: true}
	response, err := (&http.Client{Transport: transport, Timeout: callTimeout}).Do(request)
	if err != nil {
		return 0, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return 0, err
	}
	return proc.NumberAfter(string(text), "\n"+name+" ")
}

// awaitIdle waits for a second in which each member uses less than a tenth of a core.
func (c *cluster) awaitIdle(ctx context.Context) error {
	return launcher.Retry(ctx, launcher.StartPatience, func(ctx context.Context) error {
		before, err := c.Usage()
		launcher.Sleep(ctx, time.Second)
		after, laterErr := c.Usage()
		if (after.CPU - before.CPU).Seconds() > 0.1*float64(c.Size) {
			err = cmp.Or(err, errors.New("the servers are still busy without a load"))
		}
		return cmp.Or(err, laterErr)
	})
}

func (c *cluster) keepCold(ctx context.Context) {
	for launcher.Sleep(ctx, evictionInterval) {
		if err := c.Evict(); err != nil {
			c.Abort(err)
		}
	}
}
