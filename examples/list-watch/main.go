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

// List reads all objects as of one revision, however many are written meanwhile. It starts again if
// that revision is compacted between two pages.
func (c *Cache) List(ctx context.Context) {
	support.Retry(func() error { return c.readPages(ctx) }, rpctypes.ErrCompacted)
}

func (c *Cache) readPages(ctx context.Context) error {
	c.objects, c.revision = map[string]string{}, 0
	from, end := c.prefix, clientv3.GetPrefixRangeEnd(c.prefix)
	for {
		page, err := support.GetAt(ctx, c.client, c.revision, from, clientv3.WithRange(end), clientv3.WithLimit(pageSize))
		if err != nil {
			return err
		}
		c.pages++
		if c.revision == 0 {
			// All later pages are read at the revision of the first.
			c.revision = page.Header.Revision
		}
		for _, kv := range page.Kvs {
			c.objects[string(kv.Key)] = string(kv.Value)
		}
		if !page.More {
			return nil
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

// CatchUp follows the watch up to a revision, or lists again if needed events are gone.
func (c *Cache) CatchUp(ctx context.Context, until int64) (hasListed bool) {
	err := c.Follow(ctx, until)
	if errors.Is(err, rpctypes.ErrCompacted) {
		c.List(ctx)
		return true
	}
	support.Must(err)
	return false
}

func main() {
	support.Run("list-watch", func(ctx context.Context, client *clientv3.Client, prefix string) {
		for i := range objects {
			support.Put(ctx, client, fmt.Sprintf("%s%04d", prefix, i), "0")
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
		cache.CatchUp(ctx, <-last)
		report("list, then watch")

		// After a disconnect, the watch resumes from the cache's revision.
		cache.CatchUp(ctx, write(ctx, client, prefix))
		report("back after a while")

		// This time the history is compacted during the disconnect.
		revision := write(ctx, client, prefix)
		support.Retry(func() error {
			_, err := client.Compact(ctx, revision)
			if errors.Is(err, rpctypes.ErrCompacted) {
				return nil // An earlier attempt or another client has done it.
			}
			return err
		})
		support.Check(cache.CatchUp(ctx, revision), "a revision that is too old is refused")
		report("back too late, so listed again")

		support.Table([]string{"phase", "pages", "events", "objects"}, rows)
	})
}

// write changes, creates and deletes objects at random and returns the last revision.
func write(ctx context.Context, client *clientv3.Client, prefix string) (revision int64) {
	for i := range changes {
		key := fmt.Sprintf("%s%04d", prefix, rand.N(objects))
		revision = support.Put(ctx, client, key, fmt.Sprint(i)).Header.Revision
		if i%10 == 0 {
			revision = support.Do(ctx, client, clientv3.OpDelete(key)).Del().Header.Revision
		}
	}
	return revision
}

func everything(ctx context.Context, client *clientv3.Client, prefix string) map[string]string {
	response := support.Get(ctx, client, prefix, clientv3.WithPrefix())
	all := map[string]string{}
	for _, kv := range response.Kvs {
		all[string(kv.Key)] = string(kv.Value)
	}
	return all
}
