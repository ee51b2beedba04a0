// One run: one target under one profile, from an empty directory to its removal.

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"
)

type result struct {
	Target  string `json:"target"`
	Profile string `json:"profile"`
	Members int    `json:"members"`
	HasTLS  bool   `json:"tls"`
	// The release whose calls were played. A sequential run has none.
	Kubernetes string      `json:"kubernetes,omitempty"`
	Run        int         `json:"run"`
	Failure    string      `json:"failure,omitempty"`
	Windows    []window    `json:"windows"`
	Afterwards *afterwards `json:"afterwards,omitempty"`
	// Such a run has no windows.
	Upkeep []upkeepStep `json:"upkeep,omitempty"`
	// By the kind of call. Such a run has no other windows.
	Sequential map[string]window `json:"sequential,omitempty"`
	// The reason for each count that is missing.
	NotCounted map[string]string `json:"not_counted,omitempty"`
}

func (r *result) name() string { return fmt.Sprintf("%s-%s-run%d", r.Target, r.Profile, r.Run) }

// run leaves in the result what it has measured, also after a failure.
func run(ctx context.Context, o options, p profile, t target, out *result) error {
	m := newMix(o, t)
	err := withCluster(ctx, o, p, t, out.name(), func(ctx context.Context, c *cluster) error {
		if o.isSequential {
			return runSequential(ctx, o, c, out)
		}
		return runMix(ctx, o, p, c, m, out)
	})
	return errors.Join(err, m.recorder.err())
}

// withCluster provides a cluster that has not started, and afterwards removes its servers and data.
func withCluster(ctx context.Context, o options, p profile, t target, name string, use func(context.Context, *cluster) error) (err error) {
	ctx, abort := context.WithCancelCause(ctx)
	c := &cluster{target: t, size: o.members, port: o.port, flags: serverFlags(o, p, t), abort: abort}
	c.LogStem = filepath.Join(o.out, name)
	c.OnExit = abort
	dir, err := os.MkdirTemp(o.data, "kubeload-")
	if err != nil {
		abort(nil)
		return err
	}
	defer func() {
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		abort(nil)
		err = errors.Join(err, c.Stop(0, syscall.SIGKILL), os.RemoveAll(dir))
	}()
	// --keep copies this folder, so the certificates are outside of it.
	c.dir = filepath.Join(dir, "members")
	if err := os.Mkdir(c.dir, 0o700); err != nil {
		return err
	}
	if o.hasTLS {
		if err := c.useTLS(dir); err != nil {
			return err
		}
	}
	return use(ctx, c)
}

func runMix(ctx context.Context, o options, p profile, c *cluster, m *mix, out *result) (err error) {
	t := c.target
	if o.hasUpkeep {
		if err := checkRoom(o.data, p); err != nil {
			return err
		}
	}
	if m.dataset, err = newDataset(p); err != nil {
		return err
	}
	if t.stores() {
		if err := prepare(ctx, o, p, c, m.dataset); err != nil {
			return err
		}
	}
	if err := c.start(ctx); err != nil {
		return err
	}
	if c.size > 1 {
		if _, err := c.leadFromFirst(ctx); err != nil {
			return err
		}
	}
	if o.neighbourRate != "" && t.name == "stele" {
		if err := c.limitNeighbour(ctx, o.neighbourRate); err != nil {
			return err
		}
	}
	if o.hasUpkeep {
		return runUpkeep(ctx, p, c, m, out)
	}
	if err := applyLoad(ctx, o, p, c, m, out); err != nil {
		return err
	}
	if o.hasAfterwards && t.stores() {
		out.Afterwards, err = measureAfterwards(ctx, c, m.latest.Load(), o.isCold)
	}
	return err
}

// applyLoad closes its connections before it returns.
func applyLoad(ctx context.Context, o options, p profile, c *cluster, m *mix, out *result) error {
	ctx, cancel := context.WithCancel(ctx)
	var background sync.WaitGroup
	defer func() {
		cancel()
		background.Wait()
		m.disconnect()
	}()
	if err := getReady(ctx, c, m, c.size); err != nil {
		return err
	}
	if o.isCold {
		if err := c.evict(); err != nil {
			return err
		}
		background.Go(func() { c.keepCold(ctx) })
	}
	meter := &meter{recorder: m.recorder, cluster: c, counts: startCounts(ctx, c, o.hasTracepoints), hasThreads: o.hasThreads}
	defer meter.counts.close()
	out.NotCounted = meter.counts.missing
	if err := meter.begin(); err != nil {
		return err
	}
	var calls sync.WaitGroup
	quietWindows := o.windows()
	if o.hasNeighbour {
		client, err := c.connect(ctx, 0)
		if err != nil {
			return err
		}
		defer client.Close()
		quietWindows /= 2
		calls.Go(func() { runNeighbour(ctx, client, m.recorder, time.Duration(quietWindows)*o.window, o.duration) })
	}
	calls.Go(func() { (&schedule{recorder: m.recorder, abort: c.abort}).play(ctx, m.activities(p), o.duration) })
	background.Go(calls.Wait)

	fmt.Print(windowHeading())
	for number := 1; number <= o.windows(); number++ {
		if !sleep(ctx, time.Duration(number)*o.window-m.recorder.now()) {
			return ctx.Err()
		}
		if number == o.windows() {
			calls.Wait()
		}
		w, err := meter.closeWindow()
		if err != nil {
			return err
		}
		w.HasNeighbour = number > quietWindows
		out.Windows = append(out.Windows, w)
		fmt.Print(windowRow(w))
	}
	return m.checkWatchers(ctx)
}

// getReady connects the API servers to the first members, and waits until all have nothing left to do.
func getReady(ctx context.Context, c *cluster, m *mix, usedMembers int) error {
	for i, r := range m.all() {
		for server := range apiServers {
			client, err := c.connect(ctx, (i*apiServers+server)%usedMembers)
			if err != nil {
				return err
			}
			r.clients = append(r.clients, client)
		}
		if !m.stores {
			// Any revision will do, but zero would make the first write a creation.
			for number := range r.objects {
				r.objects[number].revision.Store(1)
			}
		} else if err := r.readRevisions(ctx); err != nil {
			return err
		}
	}
	revision, err := c.awaitGet(ctx, 0, 0)
	if err != nil {
		return err
	}
	m.latest.Store(revision)
	m.compactable.Store(revision)
	return errors.Join(m.startWatchers(ctx), c.awaitIdle(ctx), c.syncFiles())
}
