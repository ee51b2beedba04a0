// Gets, counts and lists of the current keys.

package main

import (
	"cmp"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// Kubernetes lists in pages of this size.
const pageKeys = 500

func gets(d data) work {
	return unprepared(func(c *cluster, i int) {
		number := d.pick(i)
		d.verify(c.get(d.key(number)).Kvs, number, 1)
	})
}

func list(d data) work {
	return unprepared(func(c *cluster, _ int) { c.verifyAll(d) })
}

func count(d data) work {
	return unprepared(func(c *cluster, _ int) { c.verifyCount(d) })
}

func keysOnly(d data) work {
	withoutValues := d
	withoutValues.valueBytes = 0
	return unprepared(func(c *cluster, _ int) {
		withoutValues.verify(c.list(d, clientv3.WithKeysOnly()).Kvs, 0, d.keys)
	})
}

func shortLists(d data, keys int) work {
	return unprepared(func(c *cluster, i int) { c.listSome(d, i, keys) })
}

// listSome lists that many consecutive keys for operation i, without a limit, and checks them.
func (c *cluster) listSome(d data, i, keys int, options ...clientv3.OpOption) []*mvccpb.KeyValue {
	first := min(d.pick(i), d.keys-keys)
	options = append(options, clientv3.WithRange(d.key(first+keys)))
	kvs := c.get(d.key(first), options...).Kvs
	d.verify(kvs, first, keys)
	return kvs
}

func stream(d data) work {
	return unprepared(func(c *cluster, _ int) {
		pieces := must(c.client.GetStream(c.ctx, d.prefix, clientv3.WithPrefix()))
		response := must(clientv3.GetStreamToGetResponse(pieces))
		d.verify(response.Kvs, 0, d.keys)
	})
}

// pages lists as Kubernetes does, at the revision of the first page. Some puts may follow each page.
func pages(d data, putsPerPage int) work {
	toEnd := clientv3.WithRange(clientv3.GetPrefixRangeEnd(d.prefix))
	return unprepared(func(c *cluster, _ int) {
		var revision int64
		for number := range d.keys / pageKeys {
			first := number * pageKeys
			page := c.get(d.key(first), toEnd, clientv3.WithLimit(pageKeys), clientv3.WithRev(revision))
			revision = cmp.Or(revision, page.Header.Revision)
			d.verify(page.Kvs, first, pageKeys)
			expect("count", page.Count, int64(d.keys-first))
			expect("is later than the list", page.Kvs[0].ModRevision > revision, false)

			for put := range putsPerPage {
				c.do(d.put(d.pick(number*putsPerPage+put), 2))
			}
		}
	})
}

// first is the client's WithFirstCreate and the like.
func first(d data, by clientv3.SortTarget) work {
	return sortedWithLimit(d, by, clientv3.SortAscend)
}

// last is the client's WithLastKey and the like.
func last(d data, by clientv3.SortTarget) work {
	return sortedWithLimit(d, by, clientv3.SortDescend)
}

func sortedWithLimit(d data, by clientv3.SortTarget, order clientv3.SortOrder) work {
	return func(c *cluster, _ int) operation {
		var ranks []string
		for _, kv := range c.list(d).Kvs {
			ranks = append(ranks, rank(kv, by))
		}
		best := slices.Min(ranks)
		if order == clientv3.SortDescend {
			best = slices.Max(ranks)
		}
		return func(int) {
			kvs := c.list(d, clientv3.WithSort(by, order), clientv3.WithLimit(1)).Kvs
			expect("keys", len(kvs), 1)
			expect("first", rank(kvs[0], by), best)
		}
	}
}

// rank returns a text that sorts as the server should. Each key has one version, so its two
// revisions are equal.
func rank(kv *mvccpb.KeyValue, by clientv3.SortTarget) string {
	if by == clientv3.SortByKey {
		return string(kv.Key)
	}
	return fmt.Sprintf("%012d", kv.ModRevision)
}

// modFilter lists the keys that five recent revisions have changed.
func modFilter(d data) work {
	return func(c *cluster, _ int) operation {
		all := c.list(d)
		oldest := all.Header.Revision - 5
		newest := all.Header.Revision - 1
		wanted := 0
		for _, kv := range all.Kvs {
			if kv.ModRevision >= oldest && kv.ModRevision <= newest {
				wanted++
			}
		}
		return func(int) {
			kvs := c.list(d, clientv3.WithMinModRev(oldest), clientv3.WithMaxModRev(newest)).Kvs
			expect("keys", len(kvs), wanted)
		}
	}
}
