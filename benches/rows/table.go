// The rows. Each has a name, its number of operations, its number of clients, and its work.
//
// A name has the sizes of the default options, and n(...) marks what --scale multiplies. Values have
// 100 or 256 bytes, unless the name says otherwise.

package main

import (
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"
	"stele.dev/benches/launcher"
)

const KB = 1024

func table(s shape) []group {
	return slices.Concat(
		deletionGroups(s),
		readGroups(s),
		largeValueGroups(s),
		patternGroups(s),
		upkeepGroups(s),
		connectionGroups(s),
		memberGroups(s),
		unbatchedGroups(s),
		commandGroups(s),
	)
}

func deletionGroups(s shape) []group {
	n := s.scaled
	return []group{
		{name: "delete", rows: []row{
			core("1-key", 1000, 16, deletion(1, 100)).andCompact(),
			core("10-keys", 300, 1, deletion(n(10), 100)).andCompact(),
			core("1k-keys", 20, 1, deletion(n(1000), 100)).andCompact(),
			core("1k-keys-900B", 20, 1, deletion(n(1000), 900)).andCompact(),
			core("1k-keys-4KB", 10, 1, deletion(n(1000), 4*KB)).andCompact(),
			core("1k-keys-prev-kv", 20, 1, deletionWithPrevKV(n(1000), 100)).andCompact(),
			core("1k-keys-4KB-prev-kv", 5, 1, deletionWithPrevKV(n(1000), 4*KB)).andCompact(),
			core("20k-keys", 2, 1, deletion(n(20_000), 100)).andCompact(),
			core("20k-keys-4KB", 1, 1, deletion(n(20_000), 4*KB)).andCompact(),
			// This repeats txn/128-deletes, where a compaction would also pay for that group's other rows.
			added("txn-of-128", 200, 1, txnOfDeletes).andCompact(),
		}},
		{name: "lease", rows: []row{
			core("revoke-1k-keys", 20, 1, revocation(n(1000))).andCompact(),
			core("revoke-20k-keys", 2, 1, revocation(n(20_000))).andCompact(),
			core("expire-10k-keys", 1, 1, expiry(n(10_000))).andCompact(),
			core("grant-put-revoke", 1000, 16, registration).andCompact(),
			core("time-to-live-1k-keys", 200, 1, timeToLive(n(1000))),
			core("keep-alive-10k", 3, 1, keepAlives(n(10_000))),
			core("list-10k", 50, 1, leaseList(n(10_000))),
		}},
	}
}

func readGroups(s shape) []group {
	n := s.scaled
	many := s.data(1, n(100_000), 256)
	few := s.data(2, 10, 256)
	sorted := s.data(3, n(10_000), 256)
	past := &history{data: s.data(4, 1000, 256), versions: n(50)}
	return []group{
		{name: "list", setup: atRest(many), rows: []row{
			core("get", 3000, 1, gets(many)),
			core("count-100k", 100, 1, count(many)),
			core("keys-only-100k", 3, 1, keysOnly(many)),
			core("prefix-of-10", 2000, 1, shortLists(many, 10)),
			core("pages-100k", 1, 1, pages(many, 0)),
			core("pages-100k-beside-writes", 1, 1, pages(many, 5)),
			core("get-after-restart", 3000, 1, afterRestart(gets(many))),
			added("prefix-of-10-warm", 2000, 1, repeated(shortLists(many, 10))),
		}},
		{name: "sort", setup: atRest(few, sorted), rows: []row{
			core("first-create-of-10", 2000, 1, first(few, clientv3.SortByCreateRevision)),
			core("last-key-of-10", 2000, 1, last(few, clientv3.SortByKey)),
			core("first-create-of-10k", 20, 1, first(sorted, clientv3.SortByCreateRevision)),
			core("last-create-of-10k", 20, 1, last(sorted, clientv3.SortByCreateRevision)),
			core("last-rev-of-10k", 20, 1, last(sorted, clientv3.SortByModRevision)),
			core("last-key-of-10k", 20, 1, last(sorted, clientv3.SortByKey)),
			core("mod-filter-of-10k", 20, 1, modFilter(sorted)),
		}},
		{name: "old", setup: withHistory(past), rows: []row{
			core("get-50-versions", 1000, 1, oldGets(past)),
			core("list-1k-1-version-ago", 50, 1, oldList(past, 1)),
			core("list-1k-10-versions-ago", 20, 1, oldList(past, n(10))),
			core("list-10-40-versions-ago", 200, 1, oldShortLists(past, n(40))),
			core("count-1k-10-versions-ago", 50, 1, oldCount(past, n(10))),
			added("count-1k-distinct-revisions", 100, 1, distinctOldCounts(past)),
			core("get-10k-versions", 1000, 1, hotKey(n(10_000))),
		}},
	}
}

func largeValueGroups(s shape) []group {
	n := s.scaled
	of900B := s.data(1, n(50_000), 900)
	of1KB := s.data(2, n(10_000), KB)
	of4KB := s.data(3, n(10_000), 4*KB)
	of100KB := s.data(4, n(300), 100*KB)
	of1MB := s.data(5, 20, 1024*KB)
	return []group{
		{name: "900B", setup: atRest(of900B), rows: []row{
			core("keys-only-50k-after-restart", 1, 1, afterRestart(keysOnly(of900B))),
		}},
		{name: "1KB", setup: atRest(of1KB), rows: []row{
			core("list-10k", 5, 1, warm(list(of1KB))),
			core("list-10k-after-restart", 1, 1, afterRestart(list(of1KB))),
		}},
		{name: "4KB", setup: atRest(of4KB), rows: []row{
			core("list-10k", 3, 1, warm(list(of4KB))),
			core("pages-10k", 3, 1, warm(pages(of4KB, 0))),
			core("stream-10k", 3, 1, warm(stream(of4KB))),
			core("list-10k-after-restart", 1, 1, afterRestart(list(of4KB))),
			core("hash-10k", 3, 1, hash),
			core("snapshot-10k", 2, 1, snapshot),
			core("restore-and-start-10k", 1, 1, restore(of4KB)),
			core("overwrite-and-compact", 10_000, 16, churn(of4KB)),
		}},
		{name: "large", setup: atRest(of100KB, of1MB), rows: []row{
			core("list-300-100KB", 3, 1, warm(list(of100KB))),
			core("list-300-100KB-after-restart", 1, 1, afterRestart(list(of100KB))),
			core("get-1MB-after-restart", 20, 1, afterRestart(gets(of1MB))),
			core("put-1MB", 30, 1, puts(1024*KB)),
		}},
	}
}

func patternGroups(s shape) []group {
	n := s.scaled
	past := &history{data: s.data(1, 1000, 256), versions: n(50)}
	pastOf4KB := &history{data: s.data(2, 1000, 4*KB), versions: n(5)}
	return []group{
		{name: "txn", rows: []row{
			core("range-compare-1k", 100, 1, rangeCompare(n(1000))),
			core("128-new-keys", 200, 1, txnOfNewKeys),
			core("128-gets", 200, 1, txnOfGets),
			core("128-swaps", 200, 1, txnOfSwaps),
			core("128-deletes", 200, 1, txnOfDeletes),
			added("compare-and-swap", 2000, 1, compareAndSwap),
		}},
		{name: "recipe", rows: []row{
			core("queue", 500, 1, queue(0)),
			core("queue-after-30k", 500, 1, queue(n(30_000))),
			core("queue-after-30k-compacted", 500, 1, compacted(queue(n(30_000)))),
			core("mutex-50", 500, contenders, mutex),
			core("election-50", 500, contenders, election),
			core("stm", 500, 8, transfers),
		}},
		{name: "watch", setup: withHistory(pastOf4KB, past), rows: []row{
			core("catch-up-1-key", 5, 1, catchUp(past, 1)),
			core("catch-up-10-keys-prev-kv", 5, 1, catchUpWithPrevKV(past, 10)),
			core("catch-up-50k", 2, 1, catchUp(past, 1000)),
			core("catch-up-50k-prev-kv", 2, 1, catchUpWithPrevKV(past, 1000)),
			core("catch-up-5k-4KB-prev-kv", 2, 1, catchUpWithPrevKV(pastOf4KB, 1000)),
			core("create-10k", n(10_000), 16, watchers),
		}},
	}
}

func upkeepGroups(s shape) []group {
	n := s.scaled
	many := s.data(1, n(100_000), 256)
	return []group{
		{name: "upkeep", setup: atRest(many), rows: []row{
			core("status", 500, 1, status),
			core("hash-100k", 3, 1, hash),
			core("snapshot-100k", 2, 1, snapshot),
			core("defragment-100k", 1, 1, defragment(many)),
			core("restore-and-start-100k", 1, 1, restore(many)),
			core("stop-and-start-100k", 1, 1, restart(many)),
			core("compact-50k-overwrites", 1, 1, compactionOfOverwrites(n(10_000), 5)),
			core("compact-50k-deletions", 1, 1, compactionOfDeletions(n(50_000))),
		}},
	}
}

func connectionGroups(s shape) []group {
	some := s.data(1, 1000, 256)
	return []group{
		{name: "http", setup: atRest(some), rows: []row{
			core("get", 1000, 1, gateway(some, 1)),
			core("list-1k", 30, 1, gateway(some, 1000)),
			core("livez", 1000, 1, page("/livez", "ok")),
			core("metrics", 50, 1, page("/metrics", "etcd_server_has_leader 1")),
			core("grpc-connection", 300, 1, connections(some)),
		}},
		{name: "tls", hasTLS: true, setup: atRest(some), rows: []row{
			core("connection", 100, 1, connections(some)),
		}},
		{name: "auth", setup: withAuth(some), rows: []row{
			core("authenticate", 10, 1, authenticate),
			core("get", 2000, 1, asUser(gets(some))),
		}},
	}
}

func memberGroups(s shape) []group {
	n := s.scaled
	none := s.data(1, 0, 1)
	of10KB := s.data(2, n(200_000), 10*KB)
	joined := s.data(3, n(50_000), 256)
	// kubeadm passes this gate, so each of its starts hashes the whole store.
	checkedStart := []string{"--feature-gates=InitialCorruptCheck=true", launcher.LargeQuotaFlag}
	return []group{
		{name: "empty", rows: []row{
			core("idle-second", 4, 1, idle).whileIdle(),
			core("stop-and-start", 3, 1, restart(none)),
			core("first-start", 1, 1, firstStart),
		}},
		// This row is about memory, so it has a fresh member.
		{name: "small", rows: []row{
			added("50k-writes-to-1k-keys", n(50), 1, rewrites(1000, 256)),
		}},
		{name: "member", setup: atRest(joined), rows: []row{
			added("add-to-50k", 1, 1, join(joined)),
		}},
		{name: "2GB", isOptional: true, flags: checkedStart, setup: atRest(of10KB), rows: []row{
			added("start-with-corrupt-check", 1, 1, start(of10KB)),
		}},
	}
}

// unbatchedGroups have the work of clusters that idle, or serve one write at a time.
func unbatchedGroups(s shape) []group {
	return []group{
		{name: "three", members: 3, setup: throughFollower, rows: []row{
			added("idle-second", 4, 1, idle).whileIdle(),
			added("compare-and-swap", 2000, 1, compareAndSwap),
		}},
		{name: "service", rows: []row{
			added("lock-1", 500, 1, lockService),
			added("lock-20", 500, 20, lockService),
			added("election-1", 500, 1, electionService),
			added("election-20", 500, 20, electionService),
		}},
		{name: "fan-out", rows: []row{
			added("1k-watchers", 100, 1, fanOut(s.scaled(1000))),
		}},
	}
}

func commandGroups(s shape) []group {
	once := &history{data: s.data(1, s.scaled(50_000), 256), versions: 1}
	return []group{
		{name: "command", setup: withHistory(once), rows: []row{
			added("get-json-50k", 3, 1, getAsJSON(once.data)).ofCommand(),
			added("watch-json-50k", 3, 1, watchAsJSON(once)).ofCommand(),
		}},
	}
}
