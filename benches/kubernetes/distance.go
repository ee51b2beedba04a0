// Members in different zones and regions: small calls, large puts, and a joining member.

package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"math"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// A call begins in every round trip, so it finds the previous one in progress.
	busyInterval  = 2 * time.Millisecond
	lightInterval = 20 * time.Millisecond
	// 15 MB in flight are more than Linux's largest TCP window, by default.
	largePutBytes, largePutsInFlight = 100_000, 150
	// TCP's windows open within this many round trips.
	warmUpRoundTrips = 20
)

var smallPut = putOp("small", make([]byte, 256))

// busyCalls sends all calls through the leader, and then all through a follower.
func (t *trial) busyCalls(ctx context.Context) error {
	if err := t.start(ctx); err != nil {
		return err
	}
	roles := []string{leader: "leader", follower: "follower"}
	r := newRecorder()
	roundTripMillis, err := t.observe(ctx, func() error {
		for member, role := range roles {
			client, err := t.cluster.Connect(ctx, member)
			if err != nil {
				return err
			}
			defer client.Close()
			if _, err := client.Do(ctx, smallPut); err != nil {
				return err
			}
			t.play(ctx, r, t.options.duration,
				repeat(busyInterval, r, "get, "+role, client, clientv3.OpGet("small")),
				repeat(busyInterval, r, "put, "+role, client, smallPut))
		}
		return nil
	})
	if err != nil {
		return err
	}

	for _, role := range roles {
		get, put := "get, "+role, "put, "+role
		t.reportLatency(get, "get", r.latency(get))
		t.report(get+": median in round trips", "1", r.latency(get).P50/roundTripMillis)
		t.reportLatency(put, "put", r.latency(put))
	}
	// Latency counts from the planned start, so it includes this time.
	t.report("the client's own delay: median, ms", "", r.latency("start").P50)
	t.report("failed calls", "", showFailures(r))
	return nil
}

func (t *trial) largePuts(ctx context.Context) error {
	if err := t.start(ctx); err != nil {
		return err
	}
	client, err := t.cluster.Connect(ctx, leader)
	if err != nil {
		return err
	}
	defer client.Close()

	r := newRecorder()
	roundTripMillis, err := t.observe(ctx, func() error {
		from := warmUpRoundTrips * t.roundTrip
		keepPutting(ctx, client, r, from, from+t.options.duration)
		return nil
	})
	if err != nil {
		return err
	}
	puts := r.latency("put")
	rate := float64(puts.Calls) * largePutBytes / megabyte / t.options.duration.Seconds()
	t.report("MB per second, per round trip", "", rate, rate*roundTripMillis/1000)
	t.reportLatency("put of 100 KB", "put", puts)
	t.report("failed calls", "", showFailures(r))
	return nil
}

// keepPutting records the large puts that succeed between the two times.
func keepPutting(ctx context.Context, client *clientv3.Client, r *recorder, from, until time.Duration) {
	r.begin()
	ctx, cancel := context.WithTimeout(ctx, until)
	defer cancel()
	var writers sync.WaitGroup
	for writer := range largePutsInFlight {
		writers.Go(func() {
			value := make([]byte, largePutBytes)
			rand.Read(value)
			for ctx.Err() == nil {
				begun := r.now()
				_, err := client.Do(ctx, putOp(fmt.Sprint("large/", writer), value))
				switch now := r.now(); {
				case now >= until:
					return
				case err != nil:
					r.fail(err)
				case now >= from:
					r.finish("put", begun)
				}
			}
		})
	}
	writers.Wait()
}

func (t *trial) join(ctx context.Context) error {
	// With random values, all servers must move the same number of bytes.
	t.profile.isIncompressible = true
	if _, err := t.startLoaded(ctx); err != nil {
		return err
	}
	client, err := t.cluster.Connect(ctx, leader)
	if err != nil {
		return err
	}
	defer client.Close()
	if _, err := t.cluster.AddLearner(ctx, client); err != nil {
		return err
	}

	r := newRecorder()
	_, err = t.observe(ctx, func() error {
		var load sync.WaitGroup
		defer load.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		load.Go(func() { t.play(ctx, r, math.MaxInt64, repeat(lightInterval, r, "put", client, smallPut)) })
		return t.catchUp(ctx, client)
	})
	if err != nil {
		return err
	}
	t.reportLatency("put meanwhile", "put", r.latency("put"))
	t.report("failed calls", "", showFailures(r))
	return nil
}

// catchUp starts the learner. It waits first for the store, and then for the writes made meanwhile.
func (t *trial) catchUp(ctx context.Context, client *clientv3.Client) error {
	c := t.cluster
	begun := time.Now()
	if err := c.Spawn(c.Size, c.Size+1, "existing"); err != nil {
		return err
	}
	for range 2 {
		current, err := client.Get(ctx, "health", clientv3.WithSerializable())
		if err != nil {
			return err
		}
		if _, err := c.AwaitGet(ctx, c.Size, current.Header.Revision, clientv3.WithSerializable()); err != nil {
			return err
		}
	}
	label := fmt.Sprintf("caught up with %.0f MB of pods, s", float64(t.profile.pods*t.profile.podBytes)/megabyte)
	t.report(label, "", time.Since(begun).Seconds())
	return nil
}

// repeat makes the same call again and again, and records it as this kind.
func repeat(interval time.Duration, r *recorder, kind string, client *clientv3.Client, op clientv3.Op) activity {
	return every(interval, func(c call) error {
		_, err := client.Do(c.ctx, op)
		// A call that the end of the load cuts short has no latency.
		if c.ctx.Err() != context.Canceled {
			r.finish(kind, c.planned)
		}
		return err
	})
}
