// Keeps an exact counter, a watch and a lease while members fail, with a client generated from proto/.
// "Generate a Go client" in docs/use/clients.md has the commands that build it. main.py is its twin.
//
// STELE_ENDPOINT is the server's address, by default localhost:2379, or several with commas between them.
// The program counts for STELE_SECONDS, by default 1, or until Ctrl-C.
package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"log"
	"os"
	"os/signal"
	"strconv"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

const (
	// A lease has at least 20 s left when a member freezes, and the pings notice that within 12 s.
	ttlSeconds = 30
	// Longer than an election.
	callTimeout = 3 * time.Second
	// The program gives up if the cluster does not serve for this long.
	patience = 2 * time.Minute
)

// With this metadata, a member that is cut off ends the stream instead of leaving it silent.
var requireLeader = metadata.AppendToOutgoingContext(context.Background(), "hasleader", "true")

func main() {
	conn := must(connect(cmp.Or(os.Getenv("STELE_ENDPOINT"), "localhost:2379")))
	leases := pb.NewLeaseClient(conn)

	// A repeated grant may leave an unused lease behind, which expires.
	lease := call(leases.LeaseGrant, &pb.LeaseGrantRequest{TTL: ttlSeconds})
	expect("LeaseGrant", lease.ID != 0 && lease.TTL == ttlSeconds)
	go keepAlive(leases, lease.ID)

	c := counter{kv: pb.NewKVClient(conn), key: fmt.Appendf(nil, "generated/%x", lease.ID), lease: lease.ID}
	expect("Txn creates the key", c.swap(0, 0))
	count, revision := c.read()
	expect("Range", count == 0 && revision != 0)

	events := make(chan int)
	go watch(pb.NewWatchClient(conn), c.key, revision, events)
	expect("Watch starts", next(events) == 0)
	expect("Txn refuses an old revision", !c.swap(0, 1))
	expect("Txn swaps", c.swap(revision, 1))
	expect("Watch sees the swap", next(events) == 1)

	running, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	time.AfterFunc(must(time.ParseDuration(cmp.Or(os.Getenv("STELE_SECONDS"), "1")+"s")), stop)
	increments := 1
	for running.Err() == nil {
		c.increment()
		increments++
		if seen := next(events); seen != increments {
			log.Fatalf("the watch saw %d after %d increments", seen, increments)
		}
		time.Sleep(100 * time.Millisecond)
	}

	count, _ = c.read()
	expect("the counter is exact", count == increments)
	expect("the lease is alive", call(leases.LeaseTimeToLive, &pb.LeaseTimeToLiveRequest{ID: lease.ID}).TTL > 0)
}

type counter struct {
	kv    pb.KVClient
	key   []byte
	lease int64
}

func (c counter) increment() {
	for {
		count, revision := c.read()
		if c.swap(revision, count+1) {
			return
		}
	}
}

// read returns the count, and the revision of its last change. A missing key has revision 0.
func (c counter) read() (int, int64) {
	found := call(c.kv.Range, &pb.RangeRequest{Key: c.key}).Kvs
	if len(found) == 0 {
		return 0, 0
	}
	return must(strconv.Atoi(string(found[0].Value))), found[0].ModRevision
}

// swap writes the count if the key last changed at this revision. The compare lets at most one attempt
// succeed. If that attempt's reply is lost, the next one finds its receipt.
func (c counter) swap(revision int64, count int) bool {
	receipt := []byte("generated-receipts/" + rand.Text())
	reply := call(c.kv.Txn, &pb.TxnRequest{
		Compare: []*pb.Compare{{
			Key: c.key, Target: pb.Compare_MOD, Result: pb.Compare_EQUAL,
			TargetUnion: &pb.Compare_ModRevision{ModRevision: revision},
		}},
		Success: []*pb.RequestOp{c.put(c.key, strconv.Itoa(count)), c.put(receipt, "")},
		Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: receipt}}}},
	})
	return reply.Succeeded || reply.Responses[0].GetResponseRange().Count == 1
}

func (c counter) put(key []byte, value string) *pb.RequestOp {
	put := &pb.PutRequest{Key: key, Value: []byte(value), Lease: c.lease}
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}}
}

// watch sends each count from this revision on. A new stream resumes after the last event.
func watch(client pb.WatchClient, key []byte, revision int64, events chan<- int) {
	keepOpen("Watch", client.Watch, func(stream pb.Watch_WatchClient) error {
		create := &pb.WatchCreateRequest{Key: key, StartRevision: revision}
		// If Send fails, Recv returns the reason.
		_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}})
		for {
			response, err := stream.Recv()
			if err != nil {
				return err
			}
			if response.Canceled {
				// After a compaction, a cache would list its keys again.
				return fmt.Errorf("canceled by the server: %v", response)
			}
			for _, event := range response.Events {
				events <- must(strconv.Atoi(string(event.Kv.Value)))
				revision = event.Kv.ModRevision + 1
			}
		}
	})
}

// keepAlive renews the lease three times per TTL, and at once on a new stream.
func keepAlive(client pb.LeaseClient, lease int64) {
	keepOpen("LeaseKeepAlive", client.LeaseKeepAlive, func(stream pb.Lease_LeaseKeepAliveClient) error {
		for {
			_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: lease})
			response, err := stream.Recv()
			if err != nil {
				return err
			}
			if response.TTL <= 0 {
				return fmt.Errorf("lease %x has ended", lease)
			}
			time.Sleep(ttlSeconds * time.Second / 3)
		}
	})
}

// keepOpen passes a stream to use, and a new one whenever that stream breaks.
func keepOpen[S any](name string, open func(context.Context, ...grpc.CallOption) (S, error), use func(S) error) {
	for {
		stream, err := open(requireLeader)
		if err == nil {
			err = use(stream)
		}
		pauseOrExit(name, err)
	}
}

// call repeats a request until it is answered, so the request must be safe to repeat.
func call[Q, R any](method func(context.Context, Q, ...grpc.CallOption) (R, error), request Q) R {
	began := time.Now()
	for {
		ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
		response, err := method(ctx, request)
		cancel()
		if err == nil || time.Since(began) > patience {
			return must(response, err)
		}
		pauseOrExit(fmt.Sprintf("%T", request), err)
	}
}

// pauseOrExit returns only if another attempt may succeed.
func pauseOrExit(name string, err error) {
	code := status.Code(err)
	if err != io.EOF && code != codes.Unavailable && code != codes.DeadlineExceeded && code != codes.Canceled {
		log.Fatalf("%s: %v", name, err)
	}
	log.Printf("retrying %s: %v", name, err)
	time.Sleep(200 * time.Millisecond)
}

func next(events <-chan int) (count int) {
	select {
	case count = <-events:
	case <-time.After(patience):
		log.Fatal("the watch is silent")
	}
	return count
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func expect(step string, holds bool) {
	if !holds {
		log.Fatal("failed: ", step)
	}
	fmt.Println("ok", step)
}
