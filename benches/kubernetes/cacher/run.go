// One run: a new cluster of one target, two API servers, and every rate of writes.

package main

import (
	"context"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"stele.dev/benches/launcher"
	"stele.dev/benches/report"
)

// The API servers, named after the members that their reads and their watch use.
const (
	// The usual setup: calls go to the members in turn, and the watch is on any of them.
	allMembers = "all"
	// Reads go to the leader, which is the first to have a revision. The watch is on a follower.
	differentMembers = "different"
)

const (
	members      = 3
	startTimeout = time.Minute
	pollInterval = 20 * time.Millisecond
)

func run(ctx context.Context, o options, t launcher.Target, number int, out *report.Figures) error {
	return o.WithCluster(ctx, t, members, fmt.Sprint(t.Name, "-run", number), func(ctx context.Context, c *launcher.Cluster) error {
		if t.Name == "stele" {
			c.Flags = o.steleFlags
		}
		if err := c.Start(ctx); err != nil {
			return err
		}
		if _, err := c.LeadFromFirst(ctx); err != nil {
			return err
		}
		return measureRates(ctx, o, c, out)
	})
}

func measureRates(ctx context.Context, o options, c *launcher.Cluster, out *report.Figures) error {
	urls := c.ClientURLs()
	usual := &apiServer{name: allMembers}
	defer usual.stop()
	if err := usual.start(ctx, urls, nil); err != nil {
		return err
	}
	split := &apiServer{name: differentMembers}
	defer split.stop()
	if err := split.start(ctx, urls[:1], urls[1:2]); err != nil {
		return err
	}
	client, err := c.ConnectWith(ctx, clientv3.Config{Endpoints: urls})
	if err != nil {
		return err
	}
	defer client.Close()
	r := &reader{others: &writer{client: client, abort: c.Abort}}
	if err := r.createPod(ctx, usual); err != nil {
		return err
	}

	for _, rate := range o.writeRates {
		work := func() error {
			return measureRate(ctx, r, [2]*apiServer{usual, split}, c.Target.Name, rate, o.duration, out)
		}
		if err := r.others.during(ctx, rate, work); err != nil {
			return fmt.Errorf("with %d writes a second: %w", rate, err)
		}
	}
	return nil
}

// measureRate adds the figures of one target and rate.
func measureRate(ctx context.Context, r *reader, servers [2]*apiServer, target string, rate int, duration time.Duration, out *report.Figures) error {
	// The check comes first, because it also warms up the connections.
	checked, err := r.checkUpdates(ctx, servers)
	if err != nil {
		return err
	}
	fmt.Printf("%d writes a second: %d reads after an update were current\n", rate, checked)
	for _, server := range servers {
		for _, kind := range reads {
			times, err := r.measure(ctx, server, kind, duration)
			if err != nil {
				return err
			}
			l := report.LatencyOf(times)
			label := fmt.Sprintf("%d writes/s, %s, %s members", rate, kind.name, server.name)
			out.Add(label+": mean", target, l.Mean)
			out.Add(label+": p99", target, l.P99)
			fmt.Printf("  %-4s %-9s %6d reads, mean %6.2f ms, p99 %6.2f ms\n", kind.name, server.name, l.Calls, l.Mean, l.P99)
		}
	}
	return nil
}
