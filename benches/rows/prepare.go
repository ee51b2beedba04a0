// The steps that many rows share: writing data sets, the groups' setups, and preparations that can
// be added to any work.

package main

import (
	"math/rand"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// More concurrent transactions do not make etcd faster.
const writers = 16

// A transaction has fewer operations if its values are larger than this. Even 128 operations then
// stay below etcd's limit for a request.
const maxBytesPerOp = 10_000

// newData names keys that no other set of this cluster has. It does not write them.
func (c *cluster) newData(keys, valueBytes int) data {
	c.nextSet++
	return c.shape.data(c.nextSet, keys, valueBytes)
}

// applyToAll applies op to all keys in random order, a few in each transaction. It returns the last
// revision.
func (c *cluster) applyToAll(d data, op func(i int) clientv3.Op) int64 {
	order := rand.New(rand.NewSource(1)).Perm(d.keys)
	fitting := c.shape.txnOps * maxBytesPerOp / d.valueBytes
	batchSize := max(1, min(c.shape.txnOps, fitting))
	batches := slices.Collect(slices.Chunk(order, batchSize))
	parallel(len(batches), writers, func(batch int) {
		var ops []clientv3.Op
		for _, i := range batches[batch] {
			ops = append(ops, op(i))
		}
		must(c.client.Txn(c.ctx).Then(ops...).Commit())
	})
	return c.revision()
}

// write puts all keys, and returns the last revision. Versions must be written in order, from 1.
func (c *cluster) write(d data, version int64, options ...clientv3.OpOption) int64 {
	return c.applyToAll(d, func(i int) clientv3.Op { return d.put(i, version, options...) })
}

func (c *cluster) deleteAll(d data) {
	c.applyToAll(d, func(i int) clientv3.Op { return clientv3.OpDelete(d.key(i)) })
}

func (c *cluster) do(op clientv3.Op) {
	must(c.client.Do(c.ctx, op))
}

func (c *cluster) get(key string, options ...clientv3.OpOption) *clientv3.GetResponse {
	return must(c.client.Get(c.ctx, key, options...))
}

func (c *cluster) list(d data, options ...clientv3.OpOption) *clientv3.GetResponse {
	return c.get(d.prefix, append(options, clientv3.WithPrefix())...)
}

func (c *cluster) revision() int64 {
	return c.get("revision").Header.Revision
}

// compact drops the whole history, and waits until that is done.
func (c *cluster) compact() {
	must(c.client.Compact(c.ctx, c.revision(), clientv3.WithCompactPhysical()))
}

func (c *cluster) verifyAll(d data) {
	d.verify(c.list(d).Kvs, 0, d.keys)
}

func (c *cluster) verifyCount(d data, options ...clientv3.OpOption) {
	response := c.list(d, append(options, clientv3.WithCountOnly())...)
	expect("count", response.Count, int64(d.keys))
}

func (c *cluster) verifyDeleted(d data) {
	expect("keys left", c.list(d).Count, 0)
}

// atRest is the setup of a store without history or pending background work.
func atRest(sets ...data) func(*cluster) {
	return func(c *cluster) {
		for _, d := range sets {
			c.write(d, 1)
		}
		c.compact()
		c.settle(c.quiet)

		// A member's first list makes stele start a merge, within half a second. That is no cost of the rows.
		for _, url := range c.ClientURLs() {
			client := c.connect(clientv3.Config{Endpoints: []string{url}})
			must(client.Get(c.ctx, sets[0].prefix, clientv3.WithPrefix(), clientv3.WithLimit(1)))
			check(client.Close())
		}
		c.sleep(600 * time.Millisecond)
	}
}

// throughFollower is the setup of a cluster whose client uses only one follower.
func throughFollower(c *cluster) {
	must(c.LeadFromFirst(c.ctx))
	c.replaceClient(clientv3.Config{Endpoints: []string{c.ClientURL(c.Size - 1)}})
}

// warm runs the first operation once before the measurement.
func warm(w work) work {
	return func(c *cluster, ops int) operation {
		op := w(c, ops)
		op(0)
		return op
	}
}

// repeated runs all operations once before the measurement, so the members have cached what they read.
func repeated(w work) work {
	return func(c *cluster, ops int) operation {
		op := w(c, ops)
		parallel(ops, 1, op)
		return op
	}
}

// afterRestart empties the members' own caches. The kernel's page cache stays warm.
func afterRestart(w work) work {
	return func(c *cluster, ops int) operation {
		c.restart()
		return w(c, ops)
	}
}

// compacted drops the history that the preparation has written.
func compacted(w work) work {
	return func(c *cluster, ops int) operation {
		op := w(c, ops)
		c.compact()
		return op
	}
}

// unprepared is the work of a row that needs only its group's setup.
func unprepared(op func(c *cluster, i int)) work {
	return func(c *cluster, _ int) operation {
		return func(i int) { op(c, i) }
	}
}
