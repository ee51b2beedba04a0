// The calls that kube-apiserver makes, and the checks of their responses.

package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// mix is the state of the load in one run.
type mix struct {
	*dataset
	recorder *recorder
	// Whether reads go through the watch cache, as in Kubernetes 1.38.
	hasCache bool
	eventTTL time.Duration
	watchers []*watcher
	// Each of these is also one of the recorder's failures.
	endedWatches atomic.Int64
	// The revision of a recent write, and the revision that the next compaction will use.
	latest, compactable atomic.Int64

	eventLease struct {
		sync.Mutex
		id      clientv3.LeaseID
		granted time.Time
		events  int
	}
}

func newMix(o options) *mix {
	return &mix{recorder: newRecorder(), hasCache: o.kubernetes == currentKubernetes, eventTTL: o.eventTTL}
}

func (m *mix) activities(p profile) []activity {
	inTurn := func(r *resource) func(call) error {
		return func(c call) error { return m.update(c, r, c.turn%len(r.objects), false) }
	}
	list := m.streamPods
	if p.isPaged {
		list = m.listPods
	}
	get := m.getPod
	progress := func(c call) error { return m.watchers[c.turn%len(m.watchers)].requestProgress(c) }
	if m.hasCache {
		get = m.getPodFromCache
		progress = m.listFromCache
	}
	return []activity{
		every(p.interval(leaseWriteRate), inTurn(m.leases)),
		every(p.interval(nodeWriteRate), inTurn(m.nodes)),
		every(p.interval(podWriteRate), m.writePod),
		every(p.interval(eventRate), m.createEvent),
		every(p.interval(getRate), get),
		every(p.interval(progressRate), progress),
		every(countInterval, m.countPods),
		{p.list / 2, p.list, list},
		{p.compaction, p.compaction, m.compact},
	}
}

func (m *mix) writePod(c call) error {
	number := rand.N(len(m.pods.objects)/changingPodStep) * changingPodStep
	return m.update(c, m.pods, number, c.turn%writesPerDeletion == 0)
}

func (m *mix) update(c call, r *resource, number int, deletesFirst bool) error {
	o, key := &r.objects[number], r.key(number)
	o.writing.Lock()
	defer o.writing.Unlock()
	revision := o.revision.Load()
	var generation int64
	if deletesFirst {
		o.revision.Store(0)
		if _, err := m.write(c, r, "delete", key, revision, clientv3.OpDelete(key)); err != nil {
			return err
		}
		generation, revision, c.planned = revision, 0, m.recorder.now()
	}
	*c.buffer = r.value(*c.buffer, number, generation, c.planned)
	revision, err := m.write(c, r, r.name, key, revision, putOp(key, *c.buffer))
	o.revision.Store(revision)
	return err
}

// write returns the key's mod_revision. After a failed compare that is the one the server has, so
// one failed call does not make all later writes of the key fail.
func (m *mix) write(c call, r *resource, kind, key string, expected int64, op clientv3.Op) (int64, error) {
	txn := r.client(c.turn).Txn(c.ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", expected)).Then(op)
	if expected != 0 {
		txn = txn.Else(clientv3.OpGet(key))
	}
	response, err := txn.Commit()
	m.recorder.finish(kind, c.planned)
	if err != nil {
		return expected, fmt.Errorf("writing %s: %w", key, err)
	}
	if !response.Succeeded {
		return m.currentRevision(c, r, key), fmt.Errorf("%s no longer has the mod_revision %d", key, expected)
	}
	m.recorder.valueBytes.Add(int64(len(op.ValueBytes())))
	r.changes.add(response.Header.Revision)
	m.latest.Store(response.Header.Revision)
	return response.Header.Revision, nil
}

// currentRevision returns zero if the get fails. The caller is already reporting a failure.
func (m *mix) currentRevision(c call, r *resource, key string) int64 {
	if response, err := r.client(c.turn).Get(c.ctx, key); err == nil && len(response.Kvs) == 1 {
		return response.Kvs[0].ModRevision
	}
	return 0
}

func (m *mix) createEvent(c call) error {
	lease, err := m.leaseForEvent(c)
	if err != nil {
		return fmt.Errorf("granting a lease: %w", err)
	}
	key := m.events.key(c.turn)
	*c.buffer = m.events.value(*c.buffer, c.turn, 0, c.planned)
	_, err = m.write(c, m.events, m.events.name, key, 0, putOp(key, *c.buffer, clientv3.WithLease(lease)))
	return err
}

// leaseForEvent shares a lease among events, as kube-apiserver does: up to a number, and for a
// small part of the lease's time.
func (m *mix) leaseForEvent(c call) (clientv3.LeaseID, error) {
	l := &m.eventLease
	l.Lock()
	defer l.Unlock()
	if l.events == eventsPerLease || time.Since(l.granted) > m.eventTTL/10 {
		response, err := m.events.client(c.turn).Grant(c.ctx, int64(m.eventTTL.Seconds()))
		if err != nil {
			return 0, err
		}
		l.id, l.granted, l.events = response.ID, time.Now(), 0
	}
	l.events++
	return l.id, nil
}

// getPod reads any pod, so most gets are for pods that never change.
func (m *mix) getPod(c call) error {
	number := rand.N(len(m.pods.objects))
	key, acknowledged := m.pods.key(number), m.pods.objects[number].revision.Load()
	response, err := m.pods.client(c.turn).Get(c.ctx, key, clientv3.WithLimit(1))
	m.recorder.finish("get", c.planned)
	if err != nil {
		return fmt.Errorf("getting %s: %w", key, err)
	}
	if len(response.Kvs) == 0 {
		if acknowledged != 0 && acknowledged == m.pods.objects[number].revision.Load() {
			return fmt.Errorf("%s is missing", key)
		}
		return nil
	}
	record := response.Kvs[0]
	length, _ := readAbridged(record.Value)
	size := m.pods.sample(number).size()
	if string(record.Key) != key || length != size || record.ModRevision < acknowledged {
		return fmt.Errorf("a get of %s (%d bytes, revision %d) returned %q (%d bytes, revision %d)",
			key, size, acknowledged, record.Key, length, record.ModRevision)
	}
	return nil
}

func (m *mix) countPods(c call) error {
	response, err := m.pods.client(c.turn).Get(c.ctx, m.pods.prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	m.recorder.finish("count", c.planned)
	if err != nil {
		return fmt.Errorf("counting pods: %w", err)
	}
	return m.checkCount(response.Count)
}

// checkCount allows for the changing pods, which may be between their deletion and their creation.
func (m *mix) checkCount(count int64) error {
	if all := int64(len(m.pods.objects)); count > all || count < all-all/changingPodStep {
		return fmt.Errorf("the server counts %d pods of %d", count, all)
	}
	return nil
}

// streamPods reads all pods with RangeStream, as kube-apiserver 1.37 does to fill its cache.
func (m *mix) streamPods(c call) error {
	defer m.recorder.finish("list", c.planned)
	client := m.pods.client(c.turn)
	ctx, cancel := context.WithCancel(client.Ctx())
	defer cancel()
	// The timeout applies to each chunk.
	timeout := time.AfterFunc(callTimeout, cancel)
	defer timeout.Stop()
	chunks, err := client.GetStream(ctx, m.pods.prefix, clientv3.WithPrefix())
	if err != nil {
		return fmt.Errorf("streaming pods: %w", err)
	}
	var count, listed int64
	for chunk := range chunks {
		if err := chunk.Err(); err != nil {
			return fmt.Errorf("RangeStream ended after %d pods (etcd before 3.7 needs --paged): %w", listed, err)
		}
		timeout.Reset(callTimeout)
		count, listed = chunk.Count, listed+int64(len(chunk.Kvs))
	}
	if listed != count {
		return fmt.Errorf("a stream has %d pods, but its count is %d", listed, count)
	}
	return m.checkCount(count)
}

// listPods reads all pages at the revision of the first.
func (m *mix) listPods(c call) error {
	end := clientv3.WithRange(clientv3.GetPrefixRangeEnd(m.pods.prefix))
	var revision, count, listed int64
	for from, planned := m.pods.prefix, c.planned; ; planned = m.recorder.now() {
		// The timeout applies to each page.
		ctx, cancel := context.WithTimeout(m.pods.client(c.turn).Ctx(), callTimeout)
		page, err := m.pods.client(c.turn).Get(ctx, from, end, clientv3.WithLimit(pageSize), clientv3.WithRev(revision))
		cancel()
		m.recorder.finish("page", planned)
		if err != nil {
			return fmt.Errorf("listing pods from %q: %w", from, err)
		}
		if revision == 0 {
			revision, count = page.Header.Revision, page.Count
		}
		listed += int64(len(page.Kvs))
		if !page.More || len(page.Kvs) == 0 || listed >= count {
			break
		}
		from = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
	}
	m.recorder.finish("list", c.planned)
	if listed != count {
		return fmt.Errorf("a list at revision %d has %d pods, but its count is %d", revision, listed, count)
	}
	return m.checkCount(count)
}

// compact keeps one interval of history, as kube-apiserver does.
func (m *mix) compact(c call) error {
	revision := m.compactable.Swap(m.latest.Load())
	_, err := m.leases.client(c.turn).Compact(c.ctx, revision)
	m.recorder.finish("compact", c.planned)
	if err != nil {
		return fmt.Errorf("compacting to %d: %w", revision, err)
	}
	return nil
}
