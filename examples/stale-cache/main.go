// A cache that misses changes.
//
// clientv3 resumes a broken watch by itself, unless the events that it needs have been compacted.
// Then it closes the channel. The naive client opens a new watch, which starts at the current
// revision, so the cache never gets the changes in between.
//
//	stele fault add compact --prefix /examples/stale-cache/
//	go run ./stale-cache --naive
package main

import (
	"context"
	"flag"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"stele.dev/examples/internal/support"
)

const objects = 10

var isNaive = flag.Bool("naive", false, "run the client that has the bug")

// Cache holds the objects below a prefix, and the watch that delivers their changes.
type Cache struct {
	client  *clientv3.Client
	prefix  string
	objects map[string]string
	watch   clientv3.WatchChan
}

// watchAgain is the naive way to recover from a compaction.
func (c *Cache) watchAgain(ctx context.Context) {
	c.watch = c.client.Watch(ctx, c.prefix, clientv3.WithPrefix())
}

// listAndWatch is the correct way. It replaces all objects, because some may have been deleted.
func (c *Cache) listAndWatch(ctx context.Context) {
	list := support.Get(ctx, c.client, c.prefix, clientv3.WithPrefix())
	c.objects = map[string]string{}
	for _, kv := range list.Kvs {
		c.objects[string(kv.Key)] = string(kv.Value)
	}
	c.watch = c.client.Watch(ctx, c.prefix, clientv3.WithPrefix(), clientv3.WithRev(list.Header.Revision+1))
}

// update waits briefly for one response of the watch and applies it.
func (c *Cache) update(ctx context.Context) {
	select {
	case <-time.After(100 * time.Millisecond):
	case response := <-c.watch:
		switch err := response.Err(); {
		case err != rpctypes.ErrCompacted:
			support.Must(err)
		case *isNaive:
			c.watchAgain(ctx)
		default:
			c.listAndWatch(ctx)
		}
		for _, event := range response.Events {
			if event.Type == clientv3.EventTypeDelete {
				delete(c.objects, string(event.Kv.Key))
			} else {
				c.objects[string(event.Kv.Key)] = string(event.Kv.Value)
			}
		}
	}
}

func main() {
	support.Run("stale-cache", func(ctx context.Context, client *clientv3.Client, prefix string) {
		cache := &Cache{client: client, prefix: prefix}
		cache.listAndWatch(ctx)
		for number := range objects {
			support.Put(ctx, client, fmt.Sprint(prefix, number), "new")
			cache.update(ctx)
		}
		// Events arrive in order, so a cache that has this marker must have all earlier changes.
		for marker := prefix + "marker"; cache.objects[marker] == ""; cache.update(ctx) {
			support.Put(ctx, client, marker, "last")
		}
		cached := len(cache.objects) - 1
		support.Check(cached == objects, "the cache has every object: %d of %d", cached, objects)
	})
}
