// Placement: a hundred clients allocate from one provider, and it is never oversubscribed.
//
// A scheduler's inventory has providers, such as hosts or GPU pools, each with a capacity. Another
// client may write between checking the capacity and allocating. So every change increments the
// provider's generation. A client sends the generation that it has read, and gets 409 if that is
// outdated. It then reads again and retries if there is still room.
//
//	go run ./placement --endpoints 127.0.0.1:2379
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

	clientv3 "go.etcd.io/etcd/client/v3"

	"stele.dev/examples/internal/support"
)

const (
	clients = 100
	total   = 60
	// A typical retry limit for clients of such a service.
	usualAttempts = 3
)

// Provider is one source of resources.
type Provider struct {
	Total int `json:"total"`
	Used  int `json:"used"`
}

var (
	errGeneration = errors.New("409 Conflict: resource provider generation conflict")
	errCapacity   = errors.New("409 Conflict: no room left")
)

// Inventory stores the provider and each allocation under separate keys. The version of the
// provider's key is its generation.
type Inventory struct {
	client   *clientv3.Client
	provider string
}

func (i Inventory) read(ctx context.Context) (provider Provider, generation int64) {
	response := support.Get(ctx, i.client, i.provider)
	support.Check(len(response.Kvs) == 1, "the provider is there")
	support.Must(json.Unmarshal(response.Kvs[0].Value, &provider))
	return provider, response.Kvs[0].Version
}

// change writes the provider and runs more operations, if the generation is still the same.
func (i Inventory) change(ctx context.Context, provider Provider, generation int64, beside ...clientv3.Op) error {
	value, err := json.Marshal(provider)
	support.Must(err)
	unchanged := clientv3.Compare(clientv3.Version(i.provider), "=", generation)
	if !support.PutIf(ctx, i.client, unchanged, i.provider, string(value), beside...) {
		return errGeneration
	}
	return nil
}

// Allocate takes one unit for a consumer. It returns the number of attempts.
func (i Inventory) Allocate(ctx context.Context, consumer string) (attempts int, err error) {
	for {
		attempts++
		provider, generation := i.read(ctx)
		if provider.Used == provider.Total {
			return attempts, errCapacity
		}
		provider.Used++
		err := i.change(ctx, provider, generation, clientv3.OpPut(i.allocation(consumer), "1"))
		if !errors.Is(err, errGeneration) {
			return attempts, err
		}
		// Wait for a random time, or the same clients would collide again.
		time.Sleep(rand.N(time.Duration(attempts) * time.Millisecond))
	}
}

func (i Inventory) allocation(consumer string) string { return i.provider + "/allocations/" + consumer }

func main() {
	support.Run("placement", func(ctx context.Context, client *clientv3.Client, prefix string) {
		inventory := Inventory{client, prefix + "gpus"}
		// A missing key has version 0.
		support.Must(inventory.change(ctx, Provider{Total: total}, 0))
		staleGeneration(ctx, inventory)

		var allocated, refused, attempts, most atomic.Int64
		var group sync.WaitGroup
		for number := range clients {
			group.Go(func() {
				tries, err := inventory.Allocate(ctx, fmt.Sprintf("vm-%d", number))
				attempts.Add(int64(tries))
				for known := most.Load(); int64(tries) > known && !most.CompareAndSwap(known, int64(tries)); known = most.Load() {
				}
				if errors.Is(err, errCapacity) {
					refused.Add(1)
					return
				}
				support.Must(err)
				allocated.Add(1)
			})
		}
		group.Wait()

		provider, _ := inventory.read(ctx)
		held := support.Get(ctx, client, inventory.allocation(""), clientv3.WithPrefix(), clientv3.WithCountOnly())
		support.Check(allocated.Load() == total && refused.Load() == clients-total, "exactly as many as there is room for: %d", allocated.Load())
		support.Check(provider.Used == total && held.Count == total, "the provider and the allocations agree: %d, %d", provider.Used, held.Count)
		support.Table(
			[]string{"clients", "room", "allocated", "refused", "conflicts", "most attempts"},
			[][]any{{clients, total, allocated.Load(), refused.Load(), attempts.Load() - clients, most.Load()}},
		)
		if most.Load() > usualAttempts {
			fmt.Printf("a client that gives up after %d attempts would have failed although there was room\n", usualAttempts)
		}
	})
}

// staleGeneration simulates an administrator who changes the total with an outdated generation.
func staleGeneration(ctx context.Context, inventory Inventory) {
	provider, generation := inventory.read(ctx)
	// Any write raises the generation, even a write of the same value.
	support.Put(ctx, inventory.client, inventory.provider, fmt.Sprintf(`{"total":%d}`, provider.Total))
	err := inventory.change(ctx, Provider{Total: 1}, generation)
	support.Check(errors.Is(err, errGeneration), "an old generation is refused: %v", err)
	unchanged, next := inventory.read(ctx)
	support.Check(unchanged == provider && next > generation, "and changes nothing: %+v", unchanged)
}
