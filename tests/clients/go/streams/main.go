// Sends bursts of small messages on one stream. The server must handle all of them without closing
// the stream or the connection. Fails at the first difference from etcd.
//
//	STELE_ENDPOINT=127.0.0.1:2379 go run ./streams
package main

import (
	"context"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// Timeout for the whole program, which grants many leases and then observes them for twenty
// seconds.
const programTimeout = 5 * time.Minute

func main() {
	endpoint := os.Getenv("STELE_ENDPOINT")
	if endpoint == "" {
		endpoint = "127.0.0.1:2379"
	}
	ctx, cancel := context.WithTimeout(context.Background(), programTimeout)
	defer cancel()
	client, err := clientv3.New(clientv3.Config{
		Endpoints:   []string{endpoint},
		DialTimeout: time.Minute,
		Context:     ctx,
		Logger:      zap.NewNop(), // the default logger would print every retry
	})
	must(err)
	defer client.Close()

	steps := []struct {
		name string
		run  func(context.Context, *clientv3.Client)
	}{
		{"5,000 keep-alives in one write", keepAlivesInOneWrite},
		{"10,000 watches created on one stream", watchesOnOneStream},
		{"8,000 leases kept by one client", keptLeases},
	}
	for _, step := range steps {
		step.run(ctx, client)
		fmt.Println("ok", step.name)
	}
	fmt.Printf("streams client: %d of %d passed\n", len(steps), len(steps))
}

// watchesOnOneStream creates watches without waiting for the responses. clientv3 would wait for
// each response.
func watchesOnOneStream(ctx context.Context, client *clientv3.Client) {
	const watches = 10_000
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := etcdserverpb.NewWatchClient(client.ActiveConnection()).Watch(ctx)
	must(err)
	sent := make(chan error, 1)
	go func() {
		for i := range watches {
			create := &etcdserverpb.WatchCreateRequest{Key: fmt.Appendf(nil, "streams/%d", i)}
			request := &etcdserverpb.WatchRequest{
				RequestUnion: &etcdserverpb.WatchRequest_CreateRequest{CreateRequest: create},
			}
			if err := stream.Send(request); err != nil {
				sent <- err
				return
			}
		}
		sent <- nil
	}()
	var last int64
	for i := range watches {
		response, err := stream.Recv()
		check(err == nil, "after %d watches: %v", i, err)
		check(response.Created && !response.Canceled, "watch %d is not created: %v", i, response)
		last = response.WatchId
	}
	must(<-sent)
	_, err = client.Put(ctx, fmt.Sprintf("streams/%d", watches-1), "1")
	must(err)
	response, err := stream.Recv()
	must(err)
	check(response.WatchId == last && len(response.Events) == 1, "the last watch's event: %v", response)
}

// keptLeases lets clientv3 keep many leases alive. Every half second, it renews all due leases in a
// burst on one stream.
func keptLeases(ctx context.Context, client *clientv3.Client) {
	const (
		leases = 8_000
		// Leases are renewed every five seconds, so they survive a stall of ten seconds.
		ttlSeconds = 15
		// How long the leases are observed. This is longer than their TTL.
		watched = 20 * time.Second
		// The number of concurrent grants. They share the server's fsyncs.
		granters = 64
	)
	var next, lost atomic.Int64
	var granting sync.WaitGroup
	for range granters {
		granting.Go(func() {
			for next.Add(1) <= leases {
				lease, err := client.Grant(ctx, ttlSeconds)
				must(err)
				renewals, err := client.KeepAlive(ctx, lease.ID)
				must(err)
				go func() {
					for range renewals {
					}
					lost.Add(1)
				}()
			}
		})
	}
	granting.Wait()
	for end := time.Now().Add(watched); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		check(lost.Load() == 0, "%d of %d leases are lost", lost.Load(), leases)
	}
	all, err := client.Leases(ctx)
	must(err)
	// Expect one extra lease, which keepAlivesInOneWrite has granted.
	check(len(all.Leases) == leases+1, "of %d leases the server knows %d", leases+1, len(all.Leases))
}

func must(err error) {
	check(err == nil, "%v", err)
}

// check panics with the message if the condition is false.
func check(holds bool, format string, arguments ...any) {
	if !holds {
		panic("not as etcd does it: " + fmt.Sprintf(format, arguments...))
	}
}
