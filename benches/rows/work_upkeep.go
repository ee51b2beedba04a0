// An operator's work: status, hashes, snapshots, compactions, restores and starts.

package main

import (
	"crypto/sha256"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func status(c *cluster, _ int) operation {
	return func(int) {
		response := must(c.client.Status(c.ctx, c.firstURL()))
		expect("has a leader", response.Leader != 0, true)
	}
}

func hash(c *cluster, _ int) operation {
	want := c.hashKV()
	return func(int) { expect("hash", c.hashKV(), want) }
}

func (c *cluster) hashKV() uint32 {
	return must(c.client.HashKV(c.ctx, c.firstURL(), 0)).Hash
}

func snapshot(c *cluster, ops int) operation {
	files := make([][]byte, ops)
	c.atEnd(func() {
		for _, file := range files {
			// A snapshot ends with the SHA-256 of its other bytes.
			end := len(file) - sha256.Size
			expect("checksum", [sha256.Size]byte(file[end:]), sha256.Sum256(file[:end]))
		}
	})
	return func(i int) { files[i] = c.downloadSnapshot() }
}

func (c *cluster) downloadSnapshot() []byte {
	stream := must(c.client.Snapshot(c.ctx))
	defer stream.Close()
	return must(io.ReadAll(stream))
}

func defragment(d data) work {
	return func(c *cluster, _ int) operation {
		c.atEnd(func() { c.verifyCount(d) })
		return func(int) {
			for _, url := range c.ClientURLs() {
				must(c.client.Defragment(c.ctx, url))
			}
		}
	}
}

func compactionOfOverwrites(keys, overwrites int) work {
	return func(c *cluster, _ int) operation {
		d := c.newData(keys, 256)
		revisions := c.writeVersions(d, 1+overwrites)
		return func(int) { c.compactBeyond(d, revisions[1]) }
	}
}

func compactionOfDeletions(keys int) work {
	return func(c *cluster, _ int) operation {
		d := c.newData(keys, 256)
		written := c.write(d, 1)
		c.deleteAll(d)
		return func(int) { c.compactBeyond(d, written) }
	}
}

// compactBeyond compacts, and checks that the old revision is gone.
func (c *cluster) compactBeyond(d data, old int64) {
	c.compact()
	_, err := c.client.Get(c.ctx, d.key(0), clientv3.WithRev(old))
	expect("error", err, rpctypes.ErrCompacted)
}

func restore(d data) work {
	return func(c *cluster, _ int) operation {
		file := filepath.Join(c.TempDir, "snapshot.db")
		check(os.WriteFile(file, c.downloadSnapshot(), 0o600))
		c.wipe()
		c.atEnd(func() { c.verifyAll(d) })
		return func(int) {
			c.restore(file)
			c.start()
		}
	}
}

func restart(d data) work {
	return unprepared(func(c *cluster, _ int) {
		c.restart()
		c.verifyCount(d)
	})
}

// start leaves the stop out of the measurement. Its data may be too large for one list.
func start(d data) work {
	return func(c *cluster, _ int) operation {
		c.stop(syscall.SIGTERM)
		c.atEnd(func() {
			c.verifyCount(d)
			for i := range 100 {
				c.listSome(d, i, 10)
			}
		})
		return func(int) { c.start() }
	}
}

// join lasts from the start of a new learner until it serves all keys. Its costs count as the members'.
func join(d data) work {
	return func(c *cluster, _ int) operation {
		id := must(c.AddLearner(c.ctx, c.client))
		revision := c.revision()
		c.atEnd(func() {
			learner := must(c.Connect(c.ctx, c.Size))
			defer learner.Close()
			response := must(learner.Get(c.ctx, d.prefix, clientv3.WithPrefix(), clientv3.WithSerializable()))
			d.verify(response.Kvs, 0, d.keys)
			check(c.RemoveLearner(c.ctx, c.client, id))
		})
		return func(int) { check(c.StartLearner(c.ctx, revision)) }
	}
}

func firstStart(c *cluster, _ int) operation {
	c.wipe()
	return func(int) { c.start() }
}

func idle(c *cluster, _ int) operation {
	return func(int) { c.sleep(time.Second) }
}
