// Ordered lists: keys are listed in ascending order by default, and a cache must preserve that
// order.
//
// Clients rely on this order to page through a list and to merge two lists. The store keeps its
// keys sorted, but a hash table does not. So a cache must either sort for each list or insert each
// key in order. Which is cheaper depends on the number of changes between two lists.
//
//	go run ./ordered-lists --endpoints 127.0.0.1:2379
package main

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"stele.dev/examples/internal/support"
)

const (
	objects = 10_000
	// The number of random puts and deletes while the pages are read.
	changes  = 2_000
	pageSize = 500
	// Below the default limit of 128 operations per transaction.
	batch = 100
)

func main() {
	support.Run("ordered-lists", func(ctx context.Context, client *clientv3.Client, prefix string) {
		fill(ctx, client, prefix)
		checkOptions(ctx, client, prefix)

		start, err := client.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
		support.Must(err)
		watch := client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(start.Header.Revision+1))
		last := make(chan int64)
		go func() { last <- change(ctx, client, prefix) }()
		checkPages(ctx, client, prefix)
		events := collect(watch, <-last)

		compareCaches(keys(start), events)
	})
}

// fill writes the objects in random order.
func fill(ctx context.Context, client *clientv3.Client, prefix string) {
	for numbers := range slices.Chunk(rand.Perm(objects), batch) {
		var puts []clientv3.Op
		for _, number := range numbers {
			puts = append(puts, clientv3.OpPut(key(prefix, number), "0"))
		}
		_, err := client.Txn(ctx).Then(puts...).Commit()
		support.Must(err)
	}
}

// checkOptions checks that options other than sorting keep the order.
func checkOptions(ctx context.Context, client *clientv3.Client, prefix string) {
	for name, option := range map[string]clientv3.OpOption{
		"no option":        clientv3.WithPrefix(),
		"a limit":          clientv3.WithLimit(pageSize),
		"keys only":        clientv3.WithKeysOnly(),
		"serializable":     clientv3.WithSerializable(),
		"a revision range": clientv3.WithMinModRev(1),
		"order by key":     clientv3.WithSort(clientv3.SortByKey, clientv3.SortNone),
		"ascending":        clientv3.WithSort(clientv3.SortByKey, clientv3.SortAscend),
	} {
		list, err := client.Get(ctx, prefix, clientv3.WithPrefix(), option)
		support.Must(err)
		support.Check(len(list.Kvs) >= pageSize && slices.IsSorted(keys(list)), "with %s the keys ascend", name)
	}
	backwards, err := client.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithSort(clientv3.SortByKey, clientv3.SortDescend))
	support.Must(err)
	descending := keys(backwards)
	slices.Reverse(descending)
	support.Check(slices.IsSorted(descending), "only who asks for descending keys gets them")
}

// checkPages reads a list page by page at one revision while other clients write. It compares the
// result with an unpaged list at that revision.
func checkPages(ctx context.Context, client *clientv3.Client, prefix string) {
	var paged []string
	var revision int64
	from, end := prefix, clientv3.GetPrefixRangeEnd(prefix)
	for more := true; more; {
		page, err := client.Get(ctx, from, clientv3.WithRange(end), clientv3.WithLimit(pageSize), clientv3.WithRev(revision))
		support.Must(err)
		if revision == 0 {
			revision = page.Header.Revision
		}
		paged = append(paged, keys(page)...)
		// The next page starts right after the last key.
		from, more = paged[len(paged)-1]+"\x00", page.More
	}
	whole, err := client.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(revision))
	support.Must(err)
	support.Check(slices.IsSorted(paged) && slices.Equal(paged, keys(whole)), "the pages are the list, in order")
}

// change puts and deletes objects at random, from several clients at once. It returns the last
// revision.
func change(ctx context.Context, client *clientv3.Client, prefix string) (last int64) {
	const writers = 4
	var lock sync.Mutex
	var group sync.WaitGroup
	for range writers {
		group.Go(func() {
			for range changes / writers {
				object := key(prefix, rand.N(objects))
				response, err := client.Txn(ctx).
					If(clientv3.Compare(clientv3.CreateRevision(object), "=", 0)).
					Then(clientv3.OpPut(object, "1")).
					Else(clientv3.OpDelete(object)).
					Commit()
				support.Must(err)
				lock.Lock()
				last = max(last, response.Header.Revision)
				lock.Unlock()
			}
		})
	}
	group.Wait()
	return last
}

// collect reads events from the watch until it reaches the given revision.
func collect(watch clientv3.WatchChan, until int64) (events []*clientv3.Event) {
	for {
		response, open := <-watch
		support.Check(open && response.Err() == nil, "the watch goes on")
		events = append(events, response.Events...)
		if events[len(events)-1].Kv.ModRevision >= until {
			return events
		}
	}
}

// Cache answers lists from memory.
type Cache interface {
	Apply(event *clientv3.Event)
	List() []string
}

// sortedOnArrival inserts each key in order.
type sortedOnArrival struct{ keys []string }

func (c *sortedOnArrival) Apply(event *clientv3.Event) {
	key := string(event.Kv.Key)
	place, found := slices.BinarySearch(c.keys, key)
	switch {
	case event.Type == clientv3.EventTypeDelete && found:
		c.keys = slices.Delete(c.keys, place, place+1)
	case event.Type == clientv3.EventTypePut && !found:
		c.keys = slices.Insert(c.keys, place, key)
	}
}

func (c *sortedOnArrival) List() []string { return slices.Clone(c.keys) }

// sortedWhenListed keeps the keys in a hash table and sorts them for each list.
type sortedWhenListed struct{ keys map[string]struct{} }

func (c *sortedWhenListed) Apply(event *clientv3.Event) {
	if event.Type == clientv3.EventTypeDelete {
		delete(c.keys, string(event.Kv.Key))
	} else {
		c.keys[string(event.Kv.Key)] = struct{}{}
	}
}

func (c *sortedWhenListed) List() []string { return slices.Sorted(maps.Keys(c.keys)) }

// compareCaches replays the same events into both caches, and lists at regular intervals.
func compareCaches(start []string, events []*clientv3.Event) {
	var rows [][]any
	for _, between := range []int{1, 10, 100, 1000} {
		arrival := &sortedOnArrival{slices.Clone(start)}
		listed := &sortedWhenListed{make(map[string]struct{}, len(start))}
		for _, key := range start {
			listed.keys[key] = struct{}{}
		}
		kept, arrivalTime := play(arrival, events, between)
		sorted, listedTime := play(listed, events, between)
		support.Check(slices.Equal(kept, sorted) && slices.IsSorted(kept), "both caches give the same list")
		rows = append(rows, []any{between, micros(arrivalTime), micros(listedTime)})
	}
	support.Table([]string{"changes between two lists", "kept sorted, us a list", "sorted when listed, us a list"}, rows)
}

// play returns the last list, and the average time for one list and the changes before it.
func play(cache Cache, events []*clientv3.Event, between int) (list []string, each time.Duration) {
	began, lists := time.Now(), 0
	for changes := range slices.Chunk(events, between) {
		for _, event := range changes {
			cache.Apply(event)
		}
		list = cache.List()
		lists++
	}
	return list, time.Since(began) / time.Duration(lists)
}

func micros(duration time.Duration) string { return fmt.Sprintf("%.0f", float64(duration)/1e3) }

func key(prefix string, number int) string { return fmt.Sprintf("%s%05d", prefix, number) }

func keys(response *clientv3.GetResponse) (keys []string) {
	for _, kv := range response.Kvs {
		keys = append(keys, string(kv.Key))
	}
	return keys
}
