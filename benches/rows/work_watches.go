// Watchers that catch up from an old revision, many watchers of one prefix, and the creation of watchers.

package main

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func (c *cluster) watch(key string, options ...clientv3.OpOption) (clientv3.WatchChan, context.CancelFunc) {
	ctx, cancel := context.WithCancel(c.ctx)
	return c.client.Watch(ctx, key, options...), cancel
}

// receive passes exactly that many events to visit.
func receive(responses clientv3.WatchChan, events int, visit func(*clientv3.Event)) {
	received := 0
	for received < events {
		response, isOpen := <-responses
		check(response.Err())
		if !isOpen {
			fail("the watch has ended after %d of %d events", received, events)
		}
		for _, event := range response.Events {
			visit(event)
		}
		received += len(response.Events)
	}
	expect("events", received, events)
}

// catchUp watches the first keys of a history from its beginning.
func catchUp(h *history, keys int) work {
	return unprepared(func(c *cluster, _ int) { c.replay(h, keys, false) })
}

func catchUpWithPrevKV(h *history, keys int) work {
	return unprepared(func(c *cluster, _ int) { c.replay(h, keys, true) })
}

func (c *cluster) replay(h *history, keys int, wantsPrevKV bool) {
	options := []clientv3.OpOption{clientv3.WithRange(h.key(keys)), clientv3.WithRev(h.revisions[0] + 1)}
	if wantsPrevKV {
		options = append(options, clientv3.WithPrevKV())
	}
	responses, cancel := c.watch(h.key(0), options...)
	defer cancel()

	versions := make([]int64, keys)
	receive(responses, keys*h.versions, func(event *clientv3.Event) {
		i := h.number(event.Kv.Key)
		versions[i]++
		expect("version", event.Kv.Version, versions[i])
		h.verifyValue(event.Kv, i, versions[i])
		if wantsPrevKV && versions[i] > 1 {
			h.verifyValue(event.PrevKv, i, versions[i]-1)
		}
	})
}

// fanOut puts a key in each operation, and waits until that many watchers have the event. They share a stream.
func fanOut(count int) work {
	return func(c *cluster, ops int) operation {
		d := c.newData(ops, 256)
		var all []clientv3.WatchChan
		for range count {
			responses, cancel := c.watch(d.prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
			c.atEnd(cancel)
			expect("created", (<-responses).Created, true)
			all = append(all, responses)
		}
		return func(i int) {
			c.do(d.put(i, 1))
			for _, responses := range all {
				receive(responses, 1, func(event *clientv3.Event) { d.verifyValue(event.Kv, i, 1) })
			}
		}
	}
}

// watchers creates one watcher in each operation. They stay until the group ends.
func watchers(c *cluster, ops int) operation {
	d := c.newData(ops, 1)
	return func(i int) {
		response := <-c.client.Watch(c.ctx, d.key(i), clientv3.WithCreatedNotify())
		expect("created", response.Created, true)
	}
}
