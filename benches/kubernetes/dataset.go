// The objects of the cluster: their keys, their first values, and what the client knows of them.

package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"stele.dev/benches/launcher"
)

// resource is one kind of Kubernetes object. Its objects are numbered from zero.
type resource struct {
	// Also the kind of call that writes it.
	name   string
	prefix string
	// Pods and events have namespaces in their keys.
	hasNamespaces    bool
	isIncompressible bool
	samples          []*sample
	// Empty for events, which are written once.
	objects []object
	// One connection and one watcher for each API server.
	clients  []*clientv3.Client
	watchers []*watcher
	// The acknowledged changes, which each watcher must get.
	changes tally
}

type object struct {
	// Held during a write. Writes of one object follow each other, so no compare should fail.
	writing sync.Mutex
	// The last acknowledged mod_revision, or zero while the object may be deleted.
	revision atomic.Int64
}

// tally identifies a set of revisions by their number and their sum.
type tally struct{ count, sum atomic.Int64 }

func (t *tally) add(revision int64) {
	t.sum.Add(revision)
	t.count.Add(1)
}

type dataset struct{ leases, nodes, pods, events *resource }

func newDataset(p profile) (*dataset, error) {
	samples, err := readSamples()
	if err != nil {
		return nil, err
	}
	create := func(name, folder string, count int) *resource {
		return &resource{name: name, prefix: "/registry/" + folder + "/", samples: samples[name], objects: make([]object, count),
			isIncompressible: p.isIncompressible}
	}
	d := &dataset{
		leases: create("lease", "leases/kube-node-lease", p.nodes),
		nodes:  create("node", "minions", p.nodes),
		pods:   create("pod", "pods", p.pods),
		events: create("event", "events", 0),
	}
	d.pods.samples = withMean(d.pods.samples, p.podBytes)
	d.pods.hasNamespaces, d.events.hasNamespaces = true, true
	return d, nil
}

func (d *dataset) all() []*resource { return []*resource{d.leases, d.nodes, d.pods, d.events} }

func (d *dataset) disconnect() {
	for _, r := range d.all() {
		for _, client := range r.clients {
			client.Close()
		}
	}
}

// key is unique because it ends with the number. Thirty pods in a row belong to one Deployment.
func (r *resource) key(number int) string {
	if !r.hasNamespaces {
		return fmt.Sprintf("%sip-10-%d-%d-%d.eu-west-1.compute.internal", r.prefix, number>>16, number>>8&255, number&255)
	}
	owner := scramble(number / 30)
	return fmt.Sprintf("%steam-%03d/service-%010x-%05x", r.prefix, owner%200, owner>>24, number)
}

func (r *resource) sample(number int) *sample { return r.samples[number%len(r.samples)] }

// value differs in its names for each generation of an object.
func (r *resource) value(buffer []byte, number int, generation int64, stamp time.Duration) []byte {
	if r.isIncompressible {
		return r.sample(number).fillRandom(buffer, stamp)
	}
	return r.sample(number).fill(buffer, uint64(generation)<<32^uint64(number), stamp)
}

// client spreads calls over the API servers.
func (r *resource) client(turn int) *clientv3.Client { return r.clients[turn%len(r.clients)] }

// putOp does not copy the value, as clientv3.OpPut would.
func putOp(key string, value []byte, options ...clientv3.OpOption) clientv3.Op {
	op := clientv3.OpPut(key, "", options...)
	op.WithValueBytes(value)
	return op
}

// load writes every object once.
func (r *resource) load(ctx context.Context, client *clientv3.Client) error {
	// 64 of the largest pods stay below etcd's limit of 1.5 MiB for a request.
	const writers, batchSize = 4, 64
	var next atomic.Int64
	var group sync.WaitGroup
	failures := make([]error, writers)
	for writer := range writers {
		group.Go(func() {
			var buffers [batchSize][]byte
			for failures[writer] == nil {
				first := int(next.Add(batchSize)) - batchSize
				if first >= len(r.objects) {
					return
				}
				var puts []clientv3.Op
				for i := range min(batchSize, len(r.objects)-first) {
					buffers[i] = r.value(buffers[i], first+i, 0, 0)
					puts = append(puts, putOp(r.key(first+i), buffers[i]))
				}
				// Only the keys' first values are written, so a batch that timed out can be repeated.
				failures[writer] = launcher.Retry(ctx, callTimeout, func(ctx context.Context) error {
					_, err := client.Txn(ctx).Then(puts...).Commit()
					return err
				})
			}
		})
	}
	group.Wait()
	return errors.Join(failures...)
}

// readRevisions learns each object's mod_revision, and checks that the server has exactly these objects.
func (r *resource) readRevisions(ctx context.Context) error {
	numbers := make(map[string]int, len(r.objects))
	for number := range r.objects {
		numbers[r.key(number)] = number
	}
	end := clientv3.WithRange(clientv3.GetPrefixRangeEnd(r.prefix))
	for from, hasMore := r.prefix, true; hasMore; {
		page, err := r.client(0).Get(ctx, from, end, clientv3.WithKeysOnly(), clientv3.WithLimit(20_000))
		if err != nil {
			return err
		}
		for _, record := range page.Kvs {
			number, isKnown := numbers[string(record.Key)]
			if !isKnown {
				return fmt.Errorf("the loaded data has the unknown key %q", record.Key)
			}
			delete(numbers, string(record.Key))
			r.objects[number].revision.Store(record.ModRevision)
			from = string(record.Key) + "\x00"
		}
		hasMore = page.More
	}
	if len(numbers) > 0 {
		return fmt.Errorf("the loaded data lacks %d keys below %s", len(numbers), r.prefix)
	}
	return nil
}
