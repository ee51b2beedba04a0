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
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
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

		start := support.Get(ctx, client, prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
		watch := client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(start.Header.Revision+1))
		last := make(chan int64)
		go func() { last <- change(ctx, client, prefix) }()
		support.Retry(func() error { return checkPages(ctx, client, prefix) }, rpctypes.ErrCompacted)
		events, err := collect(watch, <-last)
		if errors.Is(err, rpctypes.ErrCompacted) {
			end := support.Get(ctx, client, prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
			events, err = differences(keys(start), keys(end)), nil
		}
		support.Must(err)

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
		support.Do(ctx, client, clientv3.OpTxn(nil, puts, nil))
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
		list := support.Get(ctx, client, prefix, clientv3.WithPrefix(), option)
		support.Check(len(list.Kvs) >= pageSize && slices.IsSorted(keys(list)), "with %s the keys ascend", name)
	}
	backwards := support.Get(ctx, client, prefix, clientv3.WithPrefix(), clientv3.WithSort(clientv3.SortByKey, clientv3.SortDescend))
	descending := keys(backwards)
	slices.Reverse(descending)
	support.Check(slices.IsSorted(descending), "only who asks for descending keys gets them")
}

// checkPages reads a list page by page at one revision while other clients write. It compares the
// result with an unpaged list at that revision, and fails if the revision is compacted meanwhile.
func checkPages(ctx context.Context, client *clientv3.Client, prefix string) error {
	var paged []string
	var revision int64
	from, end := prefix, clientv3.GetPrefixRangeEnd(prefix)
	for more := true; more; {
		page, err := support.GetAt(ctx, client, revision, from, clientv3.WithRange(end), clientv3.WithLimit(pageSize))
		if err != nil {
			return err
		}
		if revision == 0 {
			revision = page.Header.Revision
		}
		paged = append(paged, keys(page)...)
		// The next page starts right after the last key.
		from, more = paged[len(paged)-1]+"\x00", page.More
	}
	whole, err := support.GetAt(ctx, client, revision, prefix, clientv3.WithPrefix())
	if err != nil {
		return err
	}
	support.Check(slices.IsSorted(paged) && slices.Equal(paged, keys(whole)), "the pages are the list, in order")
	return nil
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
				// A retry may toggle the object twice, which is just one more random change.
				response := support.Do(ctx, client, clientv3.OpTxn(
					[]clientv3.Cmp{clientv3.Compare(clientv3.CreateRevision(object), "=", 0)},
					[]clientv3.Op{clientv3.OpPut(object, "1")},
					[]clientv3.Op{clientv3.OpDelete(object)},
				)).Txn()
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
func collect(watch clientv3.WatchChan, until int64) (events []*clientv3.Event, err error) {
	for {
		response, open := <-watch
		support.Check(open, "the watch goes on")
		if err := response.Err(); err != nil {
			return nil, err
		}
		events = append(events, response.Events...)
		if events[len(events)-1].Kv.ModRevision >= until {
			return events, nil
		}
	}
}

// differences returns events that turn one sorted list into another. They stand in for the events
// that were compacted before the watch delivered them.
func differences(before, after []string) (events []*clientv3.Event) {
	add := func(kind mvccpb.Event_EventType, keys, except []string) {
		for _, key := range keys {
			if _, found := slices.BinarySearch(except, key); !found {
				events = append(events, &clientv3.Event{Type: kind, Kv: &mvccpb.KeyValue{Key: []byte(key)}})
			}
		}
	}
	add(clientv3.EventTypeDelete, before, after)
	add(clientv3.EventTypePut, after, before)
	return events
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
