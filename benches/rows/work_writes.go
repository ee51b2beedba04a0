// Puts, deletions and transactions.

package main

import (
	"math/rand"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// The most operations that etcd allows in a transaction by default.
const fullTxn = 128

func puts(valueBytes int) work {
	return func(c *cluster, ops int) operation {
		d := c.newData(ops, valueBytes)
		c.atEnd(func() { c.verifyAll(d) })
		return func(i int) { c.do(d.put(i, 1)) }
	}
}

// rewrites puts all keys in each operation, in transactions of --txn-ops puts.
func rewrites(keys, valueBytes int) work {
	return func(c *cluster, ops int) operation {
		d := c.newData(keys, valueBytes)
		c.atEnd(func() {
			kvs := c.list(d).Kvs
			d.verify(kvs, 0, keys)
			expect("version", kvs[0].Version, int64(ops))
		})
		return func(i int) { c.write(d, int64(i+1)) }
	}
}

// churn overwrites random keys, and compacts after each 2,000 puts.
func churn(d data) work {
	return func(c *cluster, _ int) operation {
		c.atEnd(func() { c.verifyCount(d) })
		return func(i int) {
			c.do(d.put(rand.Intn(d.keys), int64(i)))
			if (i+1)%2000 == 0 {
				c.compact()
			}
		}
	}
}

// deletion deletes a range of that many keys in each operation.
func deletion(keys, valueBytes int) work {
	return func(c *cluster, ops int) operation {
		d := c.writeForDeletion(ops*keys, valueBytes)
		return func(i int) { c.deleteRange(d, i*keys, keys) }
	}
}

func deletionWithPrevKV(keys, valueBytes int) work {
	return func(c *cluster, ops int) operation {
		d := c.writeForDeletion(ops*keys, valueBytes)
		return func(i int) {
			response := c.deleteRange(d, i*keys, keys, clientv3.WithPrevKV())
			d.verify(response.PrevKvs, i*keys, keys)
		}
	}
}

func (c *cluster) writeForDeletion(keys, valueBytes int) data {
	d := c.newData(keys, valueBytes)
	c.write(d, 1)
	c.atEnd(func() { c.verifyDeleted(d) })
	return d
}

func (c *cluster) deleteRange(d data, first, keys int, options ...clientv3.OpOption) *clientv3.DeleteResponse {
	options = append(options, clientv3.WithRange(d.key(first+keys)))
	response := must(c.client.Delete(c.ctx, d.key(first), options...))
	expect("deleted", response.Deleted, int64(keys))
	return response
}

// rangeCompare puts a key on the condition that no key of a prefix has changed.
func rangeCompare(keys int) work {
	return func(c *cluster, _ int) operation {
		compared := c.newData(keys, 256)
		written := c.newData(1, 100)
		last := c.write(compared, 1)
		return func(int) {
			isUnchanged := clientv3.Compare(clientv3.ModRevision(compared.prefix), "<", last+1).WithPrefix()
			response := must(c.client.Txn(c.ctx).If(isUnchanged).Then(written.put(0, 1)).Commit())
			expect("succeeded", response.Succeeded, true)
		}
	}
}

// compareAndSwap replaces one key if it still has the mod revision that the client has read.
func compareAndSwap(c *cluster, ops int) operation {
	d := c.newData(ops, 256)
	c.write(d, 1)
	read := c.list(d).Kvs
	return func(i int) {
		isUnchanged := clientv3.Compare(clientv3.ModRevision(d.key(i)), "=", read[i].ModRevision)
		c.commit([]clientv3.Cmp{isUnchanged}, []clientv3.Op{d.put(i, 2)})
	}
}

func txnOfNewKeys(c *cluster, ops int) operation {
	d := c.dataForTxns(ops)
	return func(txn int) {
		var puts []clientv3.Op
		for _, i := range keysOfTxn(d, txn) {
			puts = append(puts, d.put(i, 1))
		}
		c.commit(nil, puts)
	}
}

func txnOfGets(c *cluster, ops int) operation {
	d := c.dataForTxns(ops)
	c.write(d, 1)
	return func(txn int) {
		keys := keysOfTxn(d, txn)
		var gets []clientv3.Op
		for _, i := range keys {
			gets = append(gets, clientv3.OpGet(d.key(i)))
		}
		for place, response := range c.commit(nil, gets).Responses {
			d.verify(response.GetResponseRange().Kvs, keys[place], 1)
		}
	}
}

func txnOfSwaps(c *cluster, ops int) operation {
	d := c.dataForTxns(ops)
	c.write(d, 1)
	return func(txn int) {
		var compares []clientv3.Cmp
		var puts []clientv3.Op
		for _, i := range keysOfTxn(d, txn) {
			compares = append(compares, clientv3.Compare(clientv3.Version(d.key(i)), "=", 1))
			puts = append(puts, d.put(i, 2))
		}
		c.commit(compares, puts)
	}
}

func txnOfDeletes(c *cluster, ops int) operation {
	d := c.dataForTxns(ops)
	c.write(d, 1)
	return func(txn int) {
		var deletes []clientv3.Op
		for _, i := range keysOfTxn(d, txn) {
			deletes = append(deletes, clientv3.OpDelete(d.key(i)))
		}
		for _, response := range c.commit(nil, deletes).Responses {
			expect("deleted", response.GetResponseDeleteRange().Deleted, 1)
		}
	}
}

// dataForTxns has enough keys that no two transactions use the same one.
func (c *cluster) dataForTxns(txns int) data {
	return c.newData(c.shape.scaled(txns*fullTxn), 256)
}

func keysOfTxn(d data, txn int) []int {
	keys := make([]int, fullTxn)
	for place := range keys {
		keys[place] = d.pick(txn*fullTxn + place)
	}
	return keys
}

func (c *cluster) commit(compares []clientv3.Cmp, ops []clientv3.Op) *clientv3.TxnResponse {
	response := must(c.client.Txn(c.ctx).If(compares...).Then(ops...).Commit())
	expect("succeeded", response.Succeeded, true)
	expect("responses", len(response.Responses), len(ops))
	return response
}
