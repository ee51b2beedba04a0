// List, then watch: how to keep a cache in sync with the store.
//
// Controllers keep objects in a cache. They list everything once, in pages at one revision, and
// then watch from the next revision. This cache does so while others write. It then disconnects
// until the history it needs has been compacted, and recovers by listing again.
//
//	go run ./list-watch --endpoints 127.0.0.1:2379
package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"stele.dev/examples/internal/support"
)

const (
	pageSize = 100
	objects  = 1000
	changes  = 2000
)

// Cache holds the objects below a prefix as of a revision.
type Cache struct {
	client   *clientv3.Client
	prefix   string
	objects  map[string]string
	revision int64
	// Counters for the result table.
	pages, events int
}

// List reads all objects as of one revision, however many are written meanwhile.
func (c *Cache) List(ctx context.Context) {
	c.objects, c.revision = map[string]string{}, 0
	from, end := c.prefix, clientv3.GetPrefixRangeEnd(c.prefix)
	for {
		page, err := c.client.Get(ctx, from, clientv3.WithRange(end), clientv3.WithLimit(pageSize), clientv3.WithRev(c.revision))
		support.Must(err)
		c.pages++
		if c.revision == 0 {
			// All later pages are read at the revision of the first.
			c.revision = page.Header.Revision
		}
		for _, kv := range page.Kvs {
			c.objects[string(kv.Key)] = string(kv.Value)
		}
		if !page.More {
			return
		}
		// The next page starts right after the last key.
		from = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
	}
}

// Follow applies events until the cache reaches a revision. It returns ErrCompacted if needed
// events are gone.
func (c *Cache) Follow(ctx context.Context, until int64) error {
	ctx, disconnect := context.WithCancel(ctx)
	defer disconnect()
	watch := c.client.Watch(ctx, c.prefix, clientv3.WithPrefix(), clientv3.WithRev(c.revision+1))
	for c.revision < until {
		response, open := <-watch
		support.Check(open, "the watch goes on")
		if err := response.Err(); err != nil {
			return err
		}
		for _, event := range response.Events {
			support.Check(event.Kv.ModRevision >= c.revision, "events come in the order of their revisions")
			if event.Type == clientv3.EventTypeDelete {
				delete(c.objects, string(event.Kv.Key))
			} else {
				c.objects[string(event.Kv.Key)] = string(event.Kv.Value)
			}
			c.revision = event.Kv.ModRevision
			c.events++
		}
	}
	return nil
}

func main() {
	support.Run("list-watch", func(ctx context.Context, client *clientv3.Client, prefix string) {
		for i := range objects {
			_, err := client.Put(ctx, fmt.Sprintf("%s%04d", prefix, i), "0")
			support.Must(err)
		}
		cache := &Cache{client: client, prefix: prefix}
		var rows [][]any
		report := func(phase string) {
			support.Check(maps.Equal(cache.objects, everything(ctx, client, prefix)), "%s: the cache equals the store", phase)
			rows = append(rows, []any{phase, cache.pages, cache.events, len(cache.objects)})
			cache.pages, cache.events = 0, 0
		}

		// Others write during the list. The watch delivers those changes.
		last := make(chan int64)
		go func() { last <- write(ctx, client, prefix) }()
		cache.List(ctx)
		support.Must(cache.Follow(ctx, <-last))
		report("list, then watch")

		// After a disconnect, the watch resumes from the cache's revision.
		support.Must(cache.Follow(ctx, write(ctx, client, prefix)))
		report("back after a while")

		// This time the history is compacted during the disconnect.
		revision := write(ctx, client, prefix)
		_, err := client.Compact(ctx, revision)
		support.Must(err)
		err = cache.Follow(ctx, revision)
		support.Check(errors.Is(err, rpctypes.ErrCompacted), "a revision that is too old is refused: %v", err)
		cache.List(ctx)
		report("back too late, so listed again")

		support.Table([]string{"phase", "pages", "events", "objects"}, rows)
	})
}

// write changes, creates and deletes objects at random and returns the last revision.
func write(ctx context.Context, client *clientv3.Client, prefix string) (revision int64) {
	for i := range changes {
		key := fmt.Sprintf("%s%04d", prefix, rand.N(objects))
		put, err := client.Put(ctx, key, fmt.Sprint(i))
		support.Must(err)
		revision = put.Header.Revision
		if i%10 == 0 {
			deleted, err := client.Delete(ctx, key)
			support.Must(err)
			revision = deleted.Header.Revision
		}
	}
	return revision
}

func everything(ctx context.Context, client *clientv3.Client, prefix string) map[string]string {
	response, err := client.Get(ctx, prefix, clientv3.WithPrefix())
	support.Must(err)
	all := map[string]string{}
	for _, kv := range response.Kvs {
		all[string(kv.Key)] = string(kv.Value)
	}
	return all
}
