// Reads at old revisions.

package main

import clientv3 "go.etcd.io/etcd/client/v3"

// A history is a data set whose keys were all written several times, in rounds.
type history struct {
	data
	versions int
	// All keys have version v at revisions[v]. The setup fills this anew for each cluster.
	revisions []int64
}

func withHistory(histories ...*history) func(*cluster) {
	return func(c *cluster) {
		for _, h := range histories {
			h.revisions = c.writeVersions(h.data, h.versions)
		}
	}
}

// writeVersions returns the revision before the first round of puts, and after each.
func (c *cluster) writeVersions(d data, versions int) []int64 {
	revisions := []int64{c.revision()}
	for version := 1; version <= versions; version++ {
		revisions = append(revisions, c.write(d, int64(version)))
	}
	return revisions
}

// ago returns the keys' version of that many rounds ago, and the option that reads it.
func (h *history) ago(rounds int) (version int64, at clientv3.OpOption) {
	version = int64(h.versions - rounds)
	return version, clientv3.WithRev(h.revisions[version])
}

func oldGets(h *history) work {
	return unprepared(func(c *cluster, i int) {
		version, at := h.ago(i % h.versions)
		number := h.pick(i)
		kvs := c.get(h.key(number), at).Kvs
		h.verify(kvs, number, 1)
		expect("version", kvs[0].Version, version)
	})
}

func oldList(h *history, rounds int) work {
	return unprepared(func(c *cluster, _ int) {
		version, at := h.ago(rounds)
		kvs := c.listSome(h.data, 0, h.keys, at)
		expect("version", kvs[0].Version, version)
	})
}

func oldShortLists(h *history, rounds int) work {
	return unprepared(func(c *cluster, i int) {
		version, at := h.ago(rounds)
		kvs := c.listSome(h.data, i, 10, at)
		expect("version", kvs[0].Version, version)
	})
}

// oldCount repeats five revisions, so a server may answer from a cache of counts.
func oldCount(h *history, rounds int) work {
	return unprepared(func(c *cluster, i int) {
		_, at := h.ago(rounds + i%5)
		c.verifyCount(h.data, at)
	})
}

// distinctOldCounts never repeats a revision. It jumps around in the history after the first round.
func distinctOldCounts(h *history) work {
	return func(c *cluster, ops int) operation {
		oldest := h.revisions[1] + 1
		step := (h.revisions[h.versions] - oldest) / int64(ops)
		expect("has a revision for each count", step > 0, true)
		return func(i int) {
			revision := oldest + step*int64(spread(i, ops))
			c.verifyCount(h.data, clientv3.WithRev(revision))
		}
	}
}

// hotKey gets old versions of a single key that has that many.
func hotKey(versions int) work {
	return func(c *cluster, _ int) operation {
		d := c.newData(1, 256)
		before := c.revision()
		parallel(versions, 64, func(int) { c.do(d.put(0, 1)) })
		return func(i int) {
			version := int64(spread(i, versions) + 1)
			kvs := c.get(d.key(0), clientv3.WithRev(before+version)).Kvs
			expect("keys", len(kvs), 1)
			expect("version", kvs[0].Version, version)
		}
	}
}
