// Watch cache: reads from memory that are as fresh as reads from the store.
//
// A server with many clients keeps the store's objects in memory. One stream fills its cache: first
// the existing objects in key order, then a bookmark with their revision, then every change. For a
// consistent read, it asks the store for the current revision and waits until the cache reaches it.
// It also requests progress ten times a second, so that the cache advances without events.
//
//	go run ./watch-cache --endpoints 127.0.0.1:2379
package main

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"stele.dev/examples/internal/support"
)

const (
	objects        = 500
	writers        = 8
	leases         = 50
	reads          = 50
	progressPeriod = 100 * time.Millisecond
	// The time between reads, so that one disk stall does not affect them all.
	readPeriod = 20 * time.Millisecond
)

// Event is a listed object, a change or a bookmark.
type Event struct {
	// Empty for a bookmark, which means that the receiver is up to date at the revision.
	Key       string
	Value     string
	IsDeleted bool
	Revision  int64
}

// WatchList sends the objects under a prefix and a bookmark. It then sends every change and
// progress notification until the context ends or the watch fails.
func WatchList(ctx context.Context, client *clientv3.Client, prefix string, receive func(Event)) error {
	list, err := client.Get(ctx, prefix, clientv3.WithPrefix())
	if err != nil {
		return err
	}
	for _, kv := range list.Kvs {
		receive(Event{Key: string(kv.Key), Value: string(kv.Value), Revision: kv.ModRevision})
	}
	receive(Event{Revision: list.Header.Revision})
	for response := range client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(list.Header.Revision+1)) {
		if err := response.Err(); err != nil {
			return err
		}
		for _, event := range response.Events {
			receive(Event{string(event.Kv.Key), string(event.Kv.Value), event.Type == clientv3.EventTypeDelete, event.Kv.ModRevision})
		}
		if response.IsProgressNotify() {
			receive(Event{Revision: response.Header.Revision})
		}
	}
	return ctx.Err()
}

// Cache holds the objects below a prefix as of a revision.
type Cache struct {
	client *clientv3.Client
	prefix string

	lock     sync.Mutex
	objects  map[string]string
	revision int64
	// This channel is closed and replaced whenever the revision advances.
	moved chan struct{}
}

// NewCache fills a cache in the background, and fills it again whenever its watch is compacted.
func NewCache(ctx context.Context, client *clientv3.Client, prefix string) *Cache {
	cache := &Cache{client: client, prefix: prefix, moved: make(chan struct{})}
	go support.Retry(func() error {
		if err := cache.follow(ctx); ctx.Err() == nil {
			return err
		}
		return nil
	}, rpctypes.ErrCompacted)
	return cache
}

// follow collects objects until the first bookmark, so that readers never see half a list.
func (c *Cache) follow(ctx context.Context) error {
	listed, previous, isFilled := map[string]string{}, "", false
	return WatchList(ctx, c.client, c.prefix, func(event Event) {
		switch {
		case isFilled:
			c.apply(event)
		case event.Key != "":
			support.Check(previous < event.Key, "the objects come in key order")
			listed[event.Key], previous = event.Value, event.Key
		default:
			c.lock.Lock()
			c.objects, isFilled = listed, true
			c.lock.Unlock()
			c.apply(event)
		}
	})
}

func (c *Cache) apply(event Event) {
	c.lock.Lock()
	defer c.lock.Unlock()
	switch {
	case event.IsDeleted:
		delete(c.objects, event.Key)
	case event.Key != "":
		c.objects[event.Key] = event.Value
	}
	if event.Revision > c.revision {
		c.revision = event.Revision
		close(c.moved)
		c.moved = make(chan struct{})
	}
}

// Get returns a value that is at least as new as the store's at the time of the call.
func (c *Cache) Get(ctx context.Context, key string) string {
	// Reading a missing key is the cheapest way to get the store's revision.
	now := support.Get(ctx, c.client, c.prefix)
	for {
		c.lock.Lock()
		value, revision, moved := c.objects[key], c.revision, c.moved
		c.lock.Unlock()
		if revision >= now.Header.Revision {
			return value
		}
		select {
		case <-moved:
		case <-ctx.Done():
			support.Must(ctx.Err())
		}
	}
}

func main() {
	support.Run("watch-cache", func(ctx context.Context, client *clientv3.Client, prefix string) {
		ctx, stop := context.WithCancel(ctx)
		defer stop()
		busy, calm := prefix+"busy/", prefix+"calm/"
		for number := range objects {
			support.Put(ctx, client, fmt.Sprintf("%s%04d", busy, number), "0")
		}
		support.Put(ctx, client, calm+"object", "unchanged")
		busyCache, calmCache := NewCache(ctx, client, busy), NewCache(ctx, client, calm)
		go askForProgress(ctx, client)
		renewLeases(client)

		var rows [][]any
		rows = append(rows, measure("only leases are renewed", func(int) {
			support.Check(calmCache.Get(ctx, calm+"object") == "unchanged", "the object is there")
		}))
		endWrites := write(ctx, client, busy)
		rows = append(rows, measure("its objects change", func(read int) {
			// A read must see every write that was acknowledged before it.
			support.Put(ctx, client, busy+"mine", fmt.Sprint(read))
			support.Check(busyCache.Get(ctx, busy+"mine") == fmt.Sprint(read), "a read from the cache is not stale")
		}))
		rows = append(rows, measure("only others' objects change", func(int) {
			support.Check(calmCache.Get(ctx, calm+"object") == "unchanged", "the object is there")
		}))
		endWrites()
		support.Table([]string{"meanwhile", "reads", "p50 ms", "p99 ms"}, rows)
	})
}

func askForProgress(ctx context.Context, client *clientv3.Client) {
	for tick := time.Tick(progressPeriod); ctx.Err() == nil; <-tick {
		if err := client.RequestProgress(ctx); ctx.Err() == nil {
			support.Must(err)
		}
	}
}

// renewLeases keeps leases alive in the background, which does not raise the revision.
func renewLeases(client *clientv3.Client) {
	for range leases {
		support.NewSession(client, 10)
	}
}

// write has several clients change objects until the returned function is called.
func write(ctx context.Context, client *clientv3.Client, prefix string) (end func()) {
	stop := make(chan struct{})
	var group sync.WaitGroup
	for writer := range writers {
		group.Go(func() {
			for number := writer; ; number = (number + writers) % objects {
				select {
				case <-stop:
					return
				default:
				}
				support.Put(ctx, client, fmt.Sprintf("%s%04d", prefix, number), "1")
			}
		})
	}
	return func() {
		close(stop)
		group.Wait()
	}
}

func measure(meanwhile string, read func(number int)) []any {
	times := make([]time.Duration, reads)
	for number := range times {
		time.Sleep(readPeriod)
		began := time.Now()
		read(number)
		times[number] = time.Since(began)
	}
	slices.Sort(times)
	at := func(share int) string { return fmt.Sprintf("%.1f", float64(times[(reads-1)*share/100])/1e6) }
	return []any{meanwhile, reads, at(50), at(99)}
}
