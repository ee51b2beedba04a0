// How Kubernetes changes an object, and why no update is lost.
//
// An API server stores each object under one key, and uses the key's mod_revision as the
// resourceVersion. A client reads the object, changes it and sends it back with that version. The
// write succeeds only if the version is still current. Otherwise the client gets 409 Conflict and
// starts again.
//
// The program also compares the cost of this with a lock, for 2, 8 and 64 writers.
//
//	go run ./kubernetes-update --endpoints 127.0.0.1:2379
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"stele.dev/examples/internal/support"
)

// Deployment is the object: a spec that people change, and a status that a controller writes.
type Deployment struct {
	Replicas int               `json:"replicas"`
	Labels   map[string]string `json:"labels"`
	Updates  int               `json:"updates"`
}

var errConflict = errors.New("409 Conflict: the object has been modified; apply your changes to the latest version")

// Store is the part of an API server that talks to etcd.
type Store struct{ client *clientv3.Client }

// Get returns the object and its resourceVersion.
func (s Store) Get(ctx context.Context, key string) (object Deployment, resourceVersion int64) {
	response := support.Get(ctx, s.client, key)
	support.Check(len(response.Kvs) == 1, "%s is there", key)
	support.Must(json.Unmarshal(response.Kvs[0].Value, &object))
	return object, response.Kvs[0].ModRevision
}

// Update writes the object if resourceVersion is still current. With 0 it writes unconditionally.
func (s Store) Update(ctx context.Context, key string, object Deployment, resourceVersion int64) error {
	value, err := json.Marshal(object)
	support.Must(err)
	if resourceVersion == 0 {
		support.Put(ctx, s.client, key, string(value))
		return nil
	}
	unchanged := clientv3.Compare(clientv3.ModRevision(key), "=", resourceVersion)
	if !support.PutIf(ctx, s.client, unchanged, key, string(value)) {
		return errConflict
	}
	return nil
}

// Patch applies a change to the current object and retries on conflict. It returns the number of
// attempts.
func (s Store) Patch(ctx context.Context, key string, change func(*Deployment)) (attempts int) {
	for {
		attempts++
		object, resourceVersion := s.Get(ctx, key)
		change(&object)
		err := s.Update(ctx, key, object, resourceVersion)
		if err == nil {
			return attempts
		}
		support.Check(errors.Is(err, errConflict), "the only refusal is a conflict: %v", err)
		// Wait for a random time, or the same writers would collide again.
		time.Sleep(rand.N(time.Duration(attempts) * time.Millisecond))
	}
}

func main() {
	support.Run("kubernetes-update", func(ctx context.Context, client *clientv3.Client, prefix string) {
		store := Store{client}
		lostUpdate(ctx, store, prefix+"web")
		var rows [][]any
		for _, writers := range []int{2, 8, 64} {
			rows = append(rows, contend(ctx, store, prefix, writers))
		}
		support.Table([]string{"writers", "updates", "conflicts", "most attempts", "updates/s", "with a lock/s"}, rows)
		fmt.Println("Few writers: a conflict costs one more try, a lock costs each writer its turn.")
	})
}

// lostUpdate simulates two people who edit the same object.
func lostUpdate(ctx context.Context, store Store, key string) {
	support.Must(store.Update(ctx, key, Deployment{Replicas: 1, Labels: map[string]string{}}, 0))
	bobs, version := store.Get(ctx, key)

	// Ann's edit lands while Bob is still editing.
	store.Patch(ctx, key, func(object *Deployment) { object.Replicas = 5 })
	bobs.Labels["team"] = "search"
	err := store.Update(ctx, key, bobs, version)
	support.Check(errors.Is(err, errConflict), "a write on top of an old version is refused: %v", err)

	// Retrying on the current object keeps both edits.
	store.Patch(ctx, key, func(object *Deployment) { object.Labels["team"] = "search" })
	both, _ := store.Get(ctx, key)
	support.Check(both.Replicas == 5 && both.Labels["team"] == "search", "both changes are there: %+v", both)

	// An update without a version overwrites other edits, so controllers always send one.
	support.Must(store.Update(ctx, key, Deployment{Replicas: 1}, 0))
	last, _ := store.Get(ctx, key)
	support.Check(last.Replicas == 1 && len(last.Labels) == 0, "an unconditional update loses the others': %+v", last)
	fmt.Println("two edits of one version: the second was refused, retried on the fresh object, and both are there")
}

// contend has several writers increment a counter in the same object.
func contend(ctx context.Context, store Store, prefix string, writers int) []any {
	const updates = 256
	key := fmt.Sprintf("%sof-%d", prefix, writers)
	support.Must(store.Update(ctx, key, Deployment{}, 0))
	increment := func(object *Deployment) { object.Updates++ }
	var attempts, most atomic.Int64
	optimistic := together(writers, updates, func(int) {
		tries := int64(store.Patch(ctx, key, increment))
		attempts.Add(tries)
		for known := most.Load(); tries > known && !most.CompareAndSwap(known, tries); known = most.Load() {
		}
	})

	// A mutex belongs to a session, so each writer needs its own.
	mutexes := make([]*concurrency.Mutex, writers)
	for i := range mutexes {
		session := support.NewSession(store.client, 60)
		defer session.Close()
		mutexes[i] = concurrency.NewMutex(session, key+"/lock")
	}
	var holders atomic.Int64
	locked := together(writers, updates, func(writer int) {
		// Lock waits with a watch, so it fails if that watch is compacted.
		support.Retry(func() error { return mutexes[writer].Lock(ctx) }, rpctypes.ErrCompacted)
		support.Check(holders.Add(1) == 1, "the lock has one holder")
		store.Patch(ctx, key, increment)
		holders.Add(-1)
		support.Retry(func() error { return mutexes[writer].Unlock(ctx) })
	})

	object, _ := store.Get(ctx, key)
	support.Check(object.Updates == 2*updates, "no update is lost: %d of %d", object.Updates, 2*updates)
	conflicts := 100 * (attempts.Load() - updates) / attempts.Load()
	return []any{writers, updates, fmt.Sprintf("%d %%", conflicts), most.Load(), optimistic, locked}
}

// together spreads calls over goroutines and returns the calls per second.
func together(workers, calls int, call func(worker int)) int {
	began := time.Now()
	var group sync.WaitGroup
	for worker := range workers {
		group.Go(func() {
			for i := worker; i < calls; i += workers {
				call(worker)
			}
		})
	}
	group.Wait()
	return int(float64(calls) / time.Since(began).Seconds())
}
