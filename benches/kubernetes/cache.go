// The watch cache of Kubernetes 1.38, and the consistent reads that it serves.
//
// A consistent read gets the store's revision, and waits until the cache has reached it. If the last
// write was to another resource, only a progress message ends the wait.

package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"stele.dev/benches/launcher"
)

// An API server asks for progress at most this often for each resource, and only while a read waits.
const progressInterval = 100 * time.Millisecond

// cache belongs to one watcher. It keeps revisions, and no values.
type cache struct {
	// The revision at which the watch was created.
	start int64
	// Wakes askForProgress.
	wanted chan struct{}

	mutex sync.Mutex
	// The cache has all changes up to this revision.
	revision int64
	// The last change of each key since the start. Only pods are recorded, because only they are read.
	changes map[string]int64
	// Closing a channel ends the wait for its revision.
	waiting map[chan struct{}]int64
}

func newCache(start int64) *cache {
	return &cache{
		start:    start,
		wanted:   make(chan struct{}, 1),
		revision: start,
		changes:  map[string]int64{},
		waiting:  map[chan struct{}]int64{},
	}
}

// getPodFromCache reads any pod, as getPod does.
func (m *mix) getPodFromCache(c call) error {
	number := rand.N(len(m.pods.objects))
	key := m.pods.key(number)
	acknowledged := m.pods.objects[number].revision.Load()
	w := m.pods.watchers[c.turn%apiServers]
	err := m.readConsistently(c.ctx, w)
	m.recorder.finish("get", c.planned)
	if err != nil {
		return fmt.Errorf("getting %s: %w", key, err)
	}
	if cached := w.cache.versionOf(key); cached < acknowledged {
		return fmt.Errorf("a stale read: %s was written at revision %d, but the cache has it as of %d", key, acknowledged, cached)
	}
	return nil
}

// listFromCache makes the calls of a consistent list of any resource.
func (m *mix) listFromCache(c call) error {
	w := m.watchers[c.turn%len(m.watchers)]
	err := m.readConsistently(c.ctx, w)
	m.recorder.finish("progress", c.planned)
	if err != nil {
		return fmt.Errorf("listing %s from the cache: %w", w.resource.prefix, err)
	}
	return nil
}

func (m *mix) readConsistently(ctx context.Context, w *watcher) error {
	acknowledged := m.latest.Load()
	// The prefix is not the key of an object, so the response has only a header.
	response, err := w.client.Get(ctx, w.resource.prefix, clientv3.WithLimit(1))
	if err != nil {
		return err
	}
	revision := response.Header.Revision
	if revision < acknowledged {
		return fmt.Errorf("a stale read: revision %d was acknowledged, but the store returns %d", acknowledged, revision)
	}
	return w.cache.await(ctx, revision)
}

// apply fails if an event comes after a progress message or a response that has covered its revision.
func (c *cache) apply(response *clientv3.WatchResponse, recordsKeys bool) error {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	covered := c.revision
	if response.IsProgressNotify() {
		c.revision = max(c.revision, response.Header.Revision)
	}
	for _, event := range response.Events {
		revision := event.Kv.ModRevision
		if revision <= covered {
			return fmt.Errorf("the event of %q at revision %d came after the watch had reached %d", event.Kv.Key, revision, covered)
		}
		if recordsKeys {
			c.changes[string(event.Kv.Key)] = revision
		}
		c.revision = revision
	}
	for reached, revision := range c.waiting {
		if revision <= c.revision {
			close(reached)
			delete(c.waiting, reached)
		}
	}
	return nil
}

// versionOf returns the revision of the key's last change, or the start if it has not changed since.
func (c *cache) versionOf(key string) int64 {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return max(c.start, c.changes[key])
}

func (c *cache) await(ctx context.Context, revision int64) error {
	c.mutex.Lock()
	if c.revision >= revision {
		c.mutex.Unlock()
		return nil
	}
	reached := make(chan struct{})
	c.waiting[reached] = revision
	c.mutex.Unlock()

	select {
	case c.wanted <- struct{}{}:
	default:
		// An earlier signal is still pending.
	}
	select {
	case <-reached:
		return nil
	case <-ctx.Done():
		c.mutex.Lock()
		defer c.mutex.Unlock()
		delete(c.waiting, reached)
		return fmt.Errorf("the watch has reached revision %d of %d: %w", c.revision, revision, ctx.Err())
	}
}

// askForProgress runs until the context ends or a request fails.
func (c *cache) askForProgress(ctx context.Context, request func(context.Context) error) error {
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-c.wanted:
		}
		for c.hasWaitingReads() {
			next := time.Now().Add(progressInterval)
			if err := request(ctx); err != nil {
				return err
			}
			if !launcher.Sleep(ctx, time.Until(next)) {
				return ctx.Err()
			}
		}
	}
}

func (c *cache) hasWaitingReads() bool {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return len(c.waiting) > 0
}
