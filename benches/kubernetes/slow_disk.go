// One slow or stalled disk under the load of Kubernetes.
//
// The load is spread over all members. Latencies come from a probe: one more client, which gets,
// swaps and watches its own keys through chosen members. All watches require a leader.

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"stele.dev/benches/launcher"
	"stele.dev/benches/report"
)

const (
	slowSyncTime = 200 * time.Millisecond
	// Long enough for 3,000 calls of each kind, and for a compaction at 500 nodes.
	maxHealthyTime = time.Minute
	// The calls begin this long before a stall, and continue this long after it.
	stallMargin   = 3 * time.Second
	probeInterval = 20 * time.Millisecond
	// A key is swapped every 20 s, so a swap rarely waits for the previous one.
	probeKeys = 1000
)

var probeKinds = []string{"get", "swap", "watch"}

func (t *trial) slowFollower(ctx context.Context) error { return t.slowDisk(ctx, follower) }
func (t *trial) slowLeader(ctx context.Context) error   { return t.slowDisk(ctx, leader) }

func (t *trial) slowDisk(ctx context.Context, member int) error {
	healthyTime := min(t.options.duration, maxHealthyTime)
	return t.underLoad(ctx, healthyTime+t.options.duration, func(d *dataset) error {
		healthy, err := t.probe(ctx, d, healthyTime, member)
		if err != nil {
			return err
		}
		t.cluster.disks[member].setSyncTime(slowSyncTime)
		slow, err := t.probe(ctx, d, t.options.duration, member)
		if err != nil {
			return err
		}

		for _, kind := range probeKinds {
			before, after := healthy.recorder.latency(kind), slow.recorder.latency(kind)
			t.reportLatency(kind+", healthy", kind, before)
			t.reportLatency(kind+", slow", kind, after)
			t.report(kind+", slow p99 / healthy p99", "", report.Ratio(after.P99, before.P99))
			// A flush pauses calls too rarely to show in the p99.
			t.report(kind+": slowest healthy, slow, ms", "", before.Max, after.Max)
		}
		t.reportFailures("client of that member", healthy, slow)
		return nil
	})
}

func (t *trial) stall(ctx context.Context) error {
	duration := t.options.duration + 2*stallMargin
	return t.underLoad(ctx, duration, func(d *dataset) error {
		var one, all *mix
		var oneErr, allErr error
		var probes sync.WaitGroup
		probes.Go(func() { one, oneErr = t.probe(ctx, d, duration, follower) })
		probes.Go(func() { all, allErr = t.probe(ctx, d, duration, leader, follower, otherFollower) })
		launcher.Sleep(ctx, stallMargin)
		t.cluster.disks[follower].stall(t.options.duration)
		probes.Wait()
		if err := errors.Join(oneErr, allErr); err != nil {
			return err
		}

		reportClient := func(client string, m *mix) {
			for _, kind := range probeKinds {
				t.report(client+": slowest "+kind+", ms", minimumOf(kind), m.recorder.latency(kind).Max)
			}
			t.reportFailures(client, m)
		}
		reportClient("client of that member", one)
		reportClient("client of all members", all)
		return nil
	})
}

// underLoad starts the cluster, and plays the profile's load beside the work.
func (t *trial) underLoad(ctx context.Context, duration time.Duration, work func(*dataset) error) (err error) {
	m := newMix(t.options)
	if m.dataset, err = t.startLoaded(ctx); err != nil {
		return err
	}
	defer m.disconnect()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if err := getReady(ctx, t.cluster, m, t.cluster.Size); err != nil {
		return err
	}

	_, err = t.observe(ctx, func() error {
		var load sync.WaitGroup
		load.Go(func() { t.play(ctx, m.recorder, duration, m.activities(t.profile)...) })
		err := work(m.dataset)
		if err != nil {
			cancel()
		}
		load.Wait()
		t.reportFailures("Kubernetes", m)
		return err
	})
	if err != nil {
		return err
	}
	return m.checkWatchersUnlessFailed(ctx)
}

// probe returns when its calls have ended and their events have arrived. It writes node leases.
func (t *trial) probe(ctx context.Context, d *dataset, duration time.Duration, members ...int) (*mix, error) {
	client, err := t.cluster.Connect(ctx, members...)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	// The context ends before the client closes, so this end of the watch is not counted.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	m := &mix{recorder: newRecorder()}
	r := &resource{
		name:    "swap",
		prefix:  fmt.Sprintf("/probe/%x/", rand.Uint64()),
		samples: d.leases.samples,
		objects: make([]object, probeKeys),
		clients: []*clientv3.Client{client},
	}
	if err := m.startWatcher(clientv3.WithRequireLeader(ctx), r, client); err != nil {
		return nil, err
	}
	swaps := every(probeInterval, func(c call) error { return m.update(c, r, c.turn%probeKeys, false) })
	// The intervals differ a little, so that gets begin at every stage of a swap.
	gets := repeat(probeInterval*97/100, m.recorder, "get", client, clientv3.OpGet(r.key(0)))
	t.play(ctx, m.recorder, duration, swaps, gets)
	return m, errors.Join(ctx.Err(), m.checkWatchersUnlessFailed(ctx))
}

// checkWatchersUnlessFailed skips the check after a failure, because a failed write may have an event.
func (m *mix) checkWatchersUnlessFailed(ctx context.Context) error {
	if m.recorder.failureCount() > 0 {
		return nil
	}
	return m.checkWatchers(ctx)
}

func (t *trial) reportFailures(client string, mixes ...*mix) {
	var failures, ended float64
	for _, m := range mixes {
		ended += float64(m.endedWatches.Load())
		failures += showFailures(m.recorder)
	}
	t.report(client+": failed calls, ended watches", "", failures-ended, ended)
}
