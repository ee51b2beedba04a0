// Does a LeaseGrant, a compare-and-swap, a Range and a Watch with a client generated from proto/.
// "Generate a Go client" in docs/use/clients.md has the commands that build it.
// STELE_ENDPOINT is the server's address, by default localhost:2379.
package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"os"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	endpoint := cmp.Or(os.Getenv("STELE_ENDPOINT"), "localhost:2379")
	conn := must(grpc.NewClient(endpoint, grpc.WithTransportCredentials(insecure.NewCredentials())))
	defer conn.Close()
	kv := pb.NewKVClient(conn)

	lease := must(pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 600}))
	expect("LeaseGrant", lease.ID != 0 && lease.TTL == 600, lease)
	key := fmt.Appendf(nil, "generated/%x", lease.ID)

	// Writes the value if the key last changed at this revision. A missing key has revision 0.
	swap := func(revision int64, value string) *pb.TxnResponse {
		put := &pb.PutRequest{Key: key, Value: []byte(value), Lease: lease.ID}
		return must(kv.Txn(ctx, &pb.TxnRequest{
			Compare: []*pb.Compare{{
				Key: key, Target: pb.Compare_MOD, Result: pb.Compare_EQUAL,
				TargetUnion: &pb.Compare_ModRevision{ModRevision: revision},
			}},
			Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: put}}},
		}))
	}
	created := swap(0, "first")
	expect("Txn creates the key", created.Succeeded, created)
	found := must(kv.Range(ctx, &pb.RangeRequest{Key: key})).Kvs
	expect("Range", len(found) == 1 && string(found[0].Value) == "first", found)

	watch := must(pb.NewWatchClient(conn).Watch(ctx))
	create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: key}}
	if err := watch.Send(&pb.WatchRequest{RequestUnion: create}); err != nil {
		log.Fatal(err)
	}
	started := must(watch.Recv())
	expect("Watch starts", started.Created, started)

	stale := swap(0, "stale")
	expect("Txn refuses an old revision", !stale.Succeeded, stale)
	swapped := swap(found[0].ModRevision, "second")
	expect("Txn swaps", swapped.Succeeded, swapped)
	events := must(watch.Recv()).Events
	expect("Watch sees the swap", len(events) == 1 && string(events[0].Kv.Value) == "second", events)
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func expect(step string, holds bool, got any) {
	if !holds {
		log.Fatalf("%s: got %v", step, got)
	}
	fmt.Println("ok", step)
}
