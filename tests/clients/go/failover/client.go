// One client: puts and linearizable gets on a schedule, counters, a watch and a lease.

package main

import (
	"context"
	"fmt"
	"log"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const leaseTTLSeconds = 10

// felt is a client's part of the report. tests/robustness/stage/clients.rs explains the fields.
type felt struct {
	Puts        outcomes       `json:"puts"`
	Gets        outcomes       `json:"gets"`
	Swaps       outcomes       `json:"swaps"`
	Increments  int            `json:"increments"`
	Slowest     float64        `json:"slowest_seconds"`
	Pause       float64        `json:"pause_seconds"`
	Silence     float64        `json:"silence_seconds"`
	Lateness    float64        `json:"lateness_seconds"`
	IsLeaseLost bool           `json:"is_lease_lost"`
	WatchEnds   int            `json:"watch_ends"`
	Errors      map[string]int `json:"errors"`
}

type outcomes struct {
	Started   int `json:"started"`
	Succeeded int `json:"succeeded"`
	Failed    int `json:"failed"`
}

type client struct {
	*measurement
	felt
	etcd               *clientv3.Client
	leaseKey           string
	putPrefix          string
	lastPut, lastEvent time.Time
	acknowledged       []string       // the keys of the successful puts
	watched            map[int64]bool // the revisions of the events
	watchedUpTo        int64
}

// newClient opens the streams of the watch and the lease on the first endpoint, and then adds the
// others. So a test can choose the member that has the streams.
func newClient(m *measurement, number int, endpoints []string) *client {
	c := &client{
		measurement: m,
		felt:        felt{Errors: map[string]int{}},
		etcd:        connect(endpoints[0]),
		leaseKey:    fmt.Sprint(m.prefix, "lease/", number),
		putPrefix:   fmt.Sprint(m.prefix, "put/", number, "/"),
		watched:     map[int64]bool{},
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	lease, err := c.etcd.Grant(ctx, leaseTTLSeconds)
	check("grant a lease", err)
	attached, err := c.etcd.Put(ctx, c.leaseKey, "", clientv3.WithLease(lease.ID))
	check("attach a key to the lease", err)
	renewals, err := c.etcd.KeepAlive(context.Background(), lease.ID)
	check("renew the lease", err)
	<-renewals
	go func() {
		for <-renewals != nil {
		}
		c.update(func() { c.IsLeaseLost = true })
	}()
	c.watchedUpTo = attached.Header.Revision
	go c.follow(c.watch())
	c.etcd.SetEndpoints(endpoints...)
	return c
}

// callEvery does not wait for responses, so a call that hangs does not hide the fate of later ones.
func (c *client) callEvery(period time.Duration) {
	due := time.Now()
	c.update(func() { c.lastPut, c.lastEvent = due, due })
	for number := 0; c.running.Err() == nil; number++ {
		c.calls.Go(func() { c.put(fmt.Sprint(c.putPrefix, number)) })
		c.calls.Go(c.get)
		due = due.Add(period)
		time.Sleep(time.Until(due))
		c.update(func() { raise(&c.Lateness, due) })
	}
	c.update(func() {
		raise(&c.Pause, c.lastPut)
		raise(&c.Silence, c.lastEvent)
	})
}

func (c *client) put(key string) {
	if response, ok := c.call(&c.Puts, clientv3.OpPut(key, "v")); ok {
		c.update(func() {
			raise(&c.Pause, c.lastPut)
			c.lastPut = time.Now()
			c.acknowledged = append(c.acknowledged, key)
			c.revision = max(c.revision, response.Put().Header.Revision)
		})
	}
}

func (c *client) get() {
	var floor int64
	c.update(func() { floor = c.revision })
	response, ok := c.call(&c.Gets, clientv3.OpGet(c.leaseKey))
	if ok && response.Get().Header.Revision < floor {
		c.update(func() { c.violate("a stale get: revision %d after %d", response.Get().Header.Revision, floor) })
	}
}

// count increments a counter, one call after the other, so that a fault meets a write in flight.
func (c *client) count(number int) {
	key := c.counterKey(number)
	var value, revision int64
	for c.running.Err() == nil {
		response, ok := c.call(&c.Swaps, clientv3.OpTxn(
			[]clientv3.Cmp{clientv3.Compare(clientv3.ModRevision(key), "=", revision)},
			[]clientv3.Op{clientv3.OpPut(key, fmt.Sprint(value+1))},
			[]clientv3.Op{clientv3.OpGet(key)},
		))
		switch {
		case !ok:
			c.update(func() { c.counters[number].unknown++ })
			time.Sleep(retryPause)
		case response.Txn().Succeeded:
			value, revision = value+1, response.Txn().Header.Revision
			c.update(func() {
				c.counters[number].acknowledged++
				c.Increments++
			})
		default:
			found := response.Txn().Responses[0].GetResponseRange().Kvs
			if len(found) == 0 {
				log.Fatalf("the counter %s has vanished after it reached %d", key, value)
			}
			value, revision = parseCounter(found[0].Value), found[0].ModRevision
		}
	}
}

// call records the outcome of one call. Only etcd's library retries.
func (c *client) call(kind *outcomes, op clientv3.Op) (clientv3.OpResponse, bool) {
	c.update(func() { kind.Started++ })
	started := time.Now()
	ctx, cancel := context.WithDeadline(context.Background(), started.Add(callTimeout))
	defer cancel()
	response, err := c.etcd.Do(ctx, op)
	c.update(func() {
		raise(&c.Slowest, started)
		if err == nil {
			kind.Succeeded++
		} else {
			kind.Failed++
			c.Errors[err.Error()]++
		}
	})
	return response, err == nil
}

// watch returns once the server has created or refused a watch on the puts of all clients. Like
// Kubernetes' watches, it requires a leader.
func (c *client) watch() clientv3.WatchChan {
	ctx := clientv3.WithRequireLeader(c.running)
	return c.etcd.Watch(ctx, c.prefix+"put/", clientv3.WithPrefix(), clientv3.WithRev(c.watchedUpTo+1))
}

// follow resumes a watch that has ended. The cost of that shows as silence.
func (c *client) follow(responses clientv3.WatchChan) {
	for ; c.running.Err() == nil; responses = c.watch() {
		for response := range responses {
			for _, event := range response.Events {
				c.update(func() { c.see(event.Kv.ModRevision) })
			}
		}
		if c.running.Err() == nil {
			c.update(func() { c.WatchEnds++ })
		}
		time.Sleep(retryPause)
	}
}

func (c *client) see(revision int64) {
	if revision <= c.watchedUpTo {
		c.violate("a watch got revision %d after %d", revision, c.watchedUpTo)
	}
	raise(&c.Silence, c.lastEvent)
	c.lastEvent, c.watchedUpTo, c.watched[revision] = time.Now(), revision, true
}

// raise lifts a maximum to the time since start, if there was a start.
func raise(longestSeconds *float64, start time.Time) {
	if !start.IsZero() {
		*longestSeconds = max(*longestSeconds, time.Since(start).Seconds())
	}
}

func parseCounter(text []byte) int64 {
	value, err := strconv.ParseInt(string(text), 10, 64)
	check("parse a counter", err)
	return value
}
