// The watchers of the API servers. Each must get every acknowledged change once, and in order.

package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"stele.dev/benches/launcher"
)

type watcher struct {
	resource *resource
	client   *clientv3.Client
	// Selects the stream, so a progress request needs the same one.
	ctx  context.Context
	seen tally
	// Only in the load of Kubernetes 1.38.
	cache *cache
	// Only in the older load: the planned time of the oldest progress request without an answer, or
	// zero. A server ignores the request while the watcher is behind, so the wait may last until a
	// later one is answered.
	asked atomic.Int64
}

// startWatchers returns once the server has created all of them.
func (m *mix) startWatchers(ctx context.Context) error {
	ctx = clientv3.WithRequireLeader(ctx)
	for _, r := range m.all() {
		for _, client := range r.clients {
			if err := m.startWatcher(ctx, r, client); err != nil {
				return err
			}
		}
	}
	return nil
}

func (m *mix) startWatcher(ctx context.Context, r *resource, client *clientv3.Client) error {
	option := clientv3.WithPrevKV()
	if m.hasCache {
		option = clientv3.WithProgressNotify()
	}
	responses := client.Watch(ctx, r.prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify(), option)
	first := <-responses
	if !first.Created || first.Err() != nil {
		return fmt.Errorf("the watch of %s was not created: %v", r.prefix, first.Err())
	}
	w := &watcher{resource: r, client: client, ctx: ctx}
	m.watchers = append(m.watchers, w)
	r.watchers = append(r.watchers, w)
	if m.hasCache {
		w.cache = newCache(first.Header.Revision)
		go func() {
			if err := w.cache.askForProgress(ctx, client.RequestProgress); ctx.Err() == nil {
				m.recorder.fail(fmt.Errorf("requesting progress for %s: %w", r.prefix, err))
			}
		}()
	}
	go func() {
		if err := w.follow(m, responses); ctx.Err() == nil {
			m.recorder.fail(fmt.Errorf("the watch of %s: %w", r.prefix, err))
			m.endedWatches.Add(1)
		}
	}()
	return nil
}

// follow returns the reason why the watch has ended.
func (w *watcher) follow(m *mix, responses clientv3.WatchChan) error {
	var last int64
	for response := range responses {
		if err := response.Err(); err != nil {
			return err
		}
		if m.hasCache {
			if err := w.cache.apply(&response, w.resource == m.pods); err != nil {
				m.recorder.fail(err)
			}
		}
		if response.IsProgressNotify() {
			if planned := w.asked.Swap(0); planned != 0 {
				m.recorder.finish("progress", time.Duration(planned))
			}
		}
		for _, event := range response.Events {
			revision, isPut := event.Kv.ModRevision, event.Type == clientv3.EventTypePut
			// An expired lease deletes its events in one revision, which no client acknowledges.
			isExpiry := !isPut && w.resource == m.events
			if revision < last || revision == last && !isExpiry {
				m.recorder.fail(fmt.Errorf("the event of %q at revision %d came after %d", event.Kv.Key, revision, last))
			}
			if !m.hasCache && !event.IsCreate() && len(event.PrevKv.GetValue()) == 0 {
				m.recorder.fail(fmt.Errorf("the event of %q at revision %d has no prev_kv", event.Kv.Key, revision))
			}
			if isPut {
				_, planned := readAbridged(event.Kv.Value)
				m.recorder.finish("watch", planned)
			}
			if last = revision; !isExpiry {
				w.seen.add(revision)
			}
		}
	}
	return fmt.Errorf("it was closed after revision %d", last)
}

func (w *watcher) requestProgress(c call) error {
	w.asked.CompareAndSwap(0, int64(c.planned))
	if err := w.client.RequestProgress(w.ctx); err != nil {
		return fmt.Errorf("requesting progress: %w", err)
	}
	return nil
}

// checkWatchers waits until every watcher has the acknowledged changes. The writes must have ended.
func (m *mix) checkWatchers(ctx context.Context) error {
	return launcher.Retry(ctx, callTimeout/2, func(context.Context) error {
		for _, w := range m.watchers {
			seen, changes := &w.seen, &w.resource.changes
			if seen.count.Load() != changes.count.Load() || seen.sum.Load() != changes.sum.Load() {
				return fmt.Errorf("the %d events of a watcher of %s are not the %d acknowledged changes",
					seen.count.Load(), w.resource.prefix, changes.count.Load())
			}
		}
		return nil
	})
}
