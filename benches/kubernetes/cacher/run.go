// One run: a new cluster of one target, two API servers, and every rate of writes.

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

// The API servers, named after the members that their reads and their watch use.
const (
	// The usual setup: calls go to the members in turn, and the watch is on any of them.
	allMembers = "all"
	// Reads go to the leader, which is the first to have a revision. The watch is on a follower.
	differentMembers = "different"
)

func run(ctx context.Context, o options, t target, number int, out results) (err error) {
	dir, err := os.MkdirTemp(o.data, "consistent-reads-")
	if err != nil {
		return err
	}
	ctx, abort := context.WithCancelCause(ctx)
	c := &cluster{target: t, port: o.port, dir: dir}
	c.LogStem = filepath.Join(o.out, fmt.Sprint(t.name, "-run", number))
	c.OnExit = abort
	defer func() {
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		abort(nil)
		err = errors.Join(err, c.Stop(0, syscall.SIGKILL), os.RemoveAll(dir))
	}()
	urls, err := c.start(ctx)
	if err != nil {
		return err
	}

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
	client, err := connect(ctx, urls...)
	if err != nil {
		return err
	}
	defer client.Close()
	r := &reader{others: &writer{client: client, abort: abort}}
	if err := r.createPod(ctx, usual); err != nil {
		return err
	}

	for _, rate := range o.writeRates {
		work := func() error {
			return measureRate(ctx, r, [2]*apiServer{usual, split}, cell{target: t.name, rate: rate}, o.duration, out)
		}
		if err := r.others.during(ctx, rate, work); err != nil {
			return fmt.Errorf("with %d writes a second: %w", rate, err)
		}
	}
	return nil
}

// measureRate fills the cells of one target and rate.
func measureRate(ctx context.Context, r *reader, servers [2]*apiServer, at cell, duration time.Duration, out results) error {
	// The check comes first, because it also warms up the connections.
	checked, err := r.checkUpdates(ctx, servers)
	if err != nil {
		return err
	}
	fmt.Printf("%d writes a second: %d reads after an update were current\n", at.rate, checked)
	for _, server := range servers {
		for _, kind := range reads {
			times, err := r.measure(ctx, server, kind, duration)
			if err != nil {
				return err
			}
			at.members = server.name
			at.read = kind.name
			l := latencyOf(times)
			out[at] = append(out[at], l)
			fmt.Printf("  %-4s %-9s %6d reads, mean %6.2f ms, p99 %6.2f ms\n", at.read, at.members, len(times), l.mean, l.p99)
		}
	}
	return nil
}
