// Makes the calls and counts them. One client of the last member starts each call when all members
// have finished the previous one, so nothing is batched. Of three members, that member is a follower.

package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"stele.dev/benches/launcher"
	"stele.dev/benches/proc"
	"stele.dev/benches/report"
)

const (
	// Each is written once before the counting, so gets and swaps find it in the member's memory.
	keys   = 100
	prefix = "/registry/example.com/counted/"
	// These calls let valgrind translate the code, and fill its caches.
	warmUpCalls = 20
	// Long enough for the chores that run every second.
	idleTime = 4 * time.Second
	// On a busy machine, some timer's thread nearly always waits for a core, so a wait needs a limit.
	pollInterval, maxPause = time.Millisecond, 50 * time.Millisecond
	// The limit of one run, which is enough for a busy machine.
	startTimeout, timeoutPerCall = 10 * time.Minute, 2 * time.Second
)

// Members run some 50 times slower than usual. With the default timeouts, they would hold elections.
var slowTimers = []string{"--heartbeat-interval=500", "--election-timeout=5000"}

type kind struct {
	// The name is part of the profiles' names.
	name, title string
	call        func(c *caller, ctx context.Context, number int) error
}

var kinds = []kind{
	{"get", "a get", (*caller).get},
	{"swap", "a swap with its event", (*caller).swap},
}

type caller struct {
	client *clientv3.Client
	// Of all keys, with prev_kv as in Kubernetes 1.37.
	events     clientv3.WatchChan
	valueBytes int
	// The last acknowledged mod_revision of each key.
	revisions [keys]int64
}

func key(number int) string { return fmt.Sprintf("%s%04d", prefix, number) }

func (c *caller) get(ctx context.Context, number int) error {
	response, err := c.client.Get(ctx, key(number))
	if err != nil {
		return err
	}
	if len(response.Kvs) != 1 || response.Kvs[0].ModRevision != c.revisions[number] {
		return fmt.Errorf("revision %d was acknowledged, but the response has %v", c.revisions[number], response.Kvs)
	}
	return nil
}

// swap is Kubernetes' update. It returns when its event has arrived.
func (c *caller) swap(ctx context.Context, number int) error {
	value := make([]byte, c.valueBytes)
	rand.Read(value)
	isUnchanged := clientv3.Compare(clientv3.ModRevision(key(number)), "=", c.revisions[number])
	put := clientv3.OpPut(key(number), string(value))
	response, err := c.client.Txn(ctx).If(isUnchanged).Then(put).Else(clientv3.OpGet(key(number))).Commit()
	if err != nil {
		return err
	}
	if !response.Succeeded {
		return fmt.Errorf("%s no longer has revision %d", key(number), c.revisions[number])
	}
	c.revisions[number] = response.Header.Revision

	watched := <-c.events
	if len(watched.Events) != 1 || watched.Events[0].Kv.ModRevision != c.revisions[number] {
		return fmt.Errorf("the watch lacks the event of revision %d: %v, %v", c.revisions[number], watched.Events, watched.Err())
	}
	return nil
}

// countKinds starts the members, and adds one run to the figures of each kind.
func countKinds(ctx context.Context, o options, c *launcher.Cluster, figures []report.Figures) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout+time.Duration(len(kinds)*o.calls)*timeoutPerCall)
	defer cancel()
	profiler := underCallgrind(c)
	c.Flags = slowTimers
	if err := c.Start(ctx); err != nil {
		return err
	}
	term, err := c.LeadFromFirst(ctx)
	if err != nil {
		return err
	}
	client, err := c.Connect(ctx, c.Size-1)
	if err != nil {
		return err
	}
	defer client.Close()
	caller, err := newCaller(ctx, client, o.valueBytes)
	if err != nil {
		return err
	}

	if err := profiler.command(ctx, "instrumentation", "on"); err != nil {
		return err
	}
	for i, k := range kinds {
		if err := caller.repeat(ctx, c, k, warmUpCalls); err != nil {
			return err
		}
		busy, err := profiler.record(ctx, k.name, func() error { return caller.repeat(ctx, c, k, o.calls) })
		if err != nil {
			return err
		}
		idle, err := profiler.record(ctx, "idle", func() error {
			launcher.Sleep(ctx, idleTime)
			return ctx.Err()
		})
		if err != nil {
			return err
		}
		if busy.counts[allocations] == 0 || busy.counts[copies] == 0 {
			return errors.New("the profile names no malloc or no memcpy: use a binary with symbols, and install libc6-dbg")
		}
		addFigures(&figures[i], c.Target.Name, busy, idle, o.calls)
	}

	status, err := client.Status(ctx, c.ClientAddress(c.Size-1))
	if err == nil && status.RaftTerm != term {
		return fmt.Errorf("the term went from %d to %d, so the counts include an election; run again", term, status.RaftTerm)
	}
	return err
}

// newCaller creates the watch and the keys.
func newCaller(ctx context.Context, client *clientv3.Client, valueBytes int) (*caller, error) {
	c := &caller{client: client, valueBytes: valueBytes}
	c.events = client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithCreatedNotify())
	if first := <-c.events; !first.Created {
		return nil, fmt.Errorf("the watch was not created: %v", first.Err())
	}
	for number := range keys {
		if err := c.swap(ctx, number); err != nil {
			return nil, err
		}
	}
	return c, nil
}

func (c *caller) repeat(ctx context.Context, members *launcher.Cluster, k kind, calls int) error {
	for turn := range calls {
		if err := k.call(c, ctx, turn%keys); err != nil {
			return fmt.Errorf("%s: %w", k.title, err)
		}
		if err := awaitQuiet(ctx, members); err != nil {
			return err
		}
	}
	return nil
}

// awaitQuiet lets the slowest member finish, which would otherwise handle two calls in one batch.
// A look at the threads can miss work that passes from one to another, so two in a row must find none.
func awaitQuiet(ctx context.Context, c *launcher.Cluster) error {
	begun := time.Now()
	for quietLooks := 0; quietLooks < 2 && time.Since(begun) < maxPause; {
		if !launcher.Sleep(ctx, pollInterval) {
			return ctx.Err()
		}
		threads, err := proc.Threads(c.Pids()...)
		if err != nil {
			return err
		}
		quietLooks++
		for _, thread := range threads {
			if !thread.IsAsleep {
				quietLooks = 0
			}
		}
	}
	return nil
}

// addFigures subtracts what idle members would have done during the calls.
func addFigures(figures *report.Figures, column string, busy, idle recording, calls int) {
	idleShare := busy.length.Seconds() / idle.length.Seconds()
	for c, label := range labels {
		figures.Add(label, column, (busy.counts[c]-idleShare*idle.counts[c])/float64(calls))
	}
	figures.Add("subtracted idle instructions", column, idleShare*idle.counts[instructions]/float64(calls))
}
