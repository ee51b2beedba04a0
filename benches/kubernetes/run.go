// One run: one target under one profile, from an empty directory to its removal.

package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"stele.dev/benches/launcher"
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
func run(ctx context.Context, o options, p profile, t launcher.Target, out *result) error {
	m := newMix(o)
	err := withCluster(ctx, o, p, t, out.name(), func(ctx context.Context, c *cluster) error {
		if o.isSequential {
			return runSequential(ctx, o, c, out)
		}
		return runMix(ctx, o, p, c, m, out)
	})
	return errors.Join(err, m.recorder.err())
}

func runMix(ctx context.Context, o options, p profile, c *cluster, m *mix, out *result) (err error) {
	if o.hasUpkeep {
		if err := checkRoom(o.Data, p); err != nil {
			return err
		}
	}
	if m.dataset, err = newDataset(p); err != nil {
		return err
	}
	if err := prepare(ctx, o, p, c, m.dataset); err != nil {
		return err
	}
	if err := c.Start(ctx); err != nil {
		return err
	}
	if c.Size > 1 {
		if _, err := c.LeadFromFirst(ctx); err != nil {
			return err
		}
	}
	if o.neighbourRate != "" && c.Target.Name == "stele" {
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
	if o.hasAfterwards {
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
	if err := getReady(ctx, c, m, c.Size); err != nil {
		return err
	}
	if o.isCold {
		if err := c.Evict(); err != nil {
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
		client, err := c.Connect(ctx, 0)
		if err != nil {
			return err
		}
		defer client.Close()
		quietWindows /= 2
		calls.Go(func() { runNeighbour(ctx, client, m.recorder, time.Duration(quietWindows)*o.window, o.duration) })
	}
	calls.Go(func() { (&schedule{recorder: m.recorder, abort: c.Abort}).play(ctx, m.activities(p), o.duration) })
	background.Go(calls.Wait)

	fmt.Print(windowHeading())
	for number := 1; number <= o.windows(); number++ {
		if !launcher.Sleep(ctx, time.Duration(number)*o.window-m.recorder.now()) {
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
			client, err := c.Connect(ctx, (i*apiServers+server)%usedMembers)
			if err != nil {
				return err
			}
			r.clients = append(r.clients, client)
		}
		if err := r.readRevisions(ctx); err != nil {
			return err
		}
	}
	revision, err := c.AwaitGet(ctx, 0, 0)
	if err != nil {
		return err
	}
	m.latest.Store(revision)
	m.compactable.Store(revision)
	return errors.Join(m.startWatchers(ctx), c.awaitIdle(ctx), c.SyncFiles())
}
