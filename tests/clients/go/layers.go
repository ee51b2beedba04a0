package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/leasing"
	"go.etcd.io/etcd/client/v3/mirror"
	"go.etcd.io/etcd/client/v3/namespace"
	"go.etcd.io/etcd/client/v3/naming/endpoints"
	"go.etcd.io/etcd/client/v3/naming/resolver"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// Tests of the packages built on clientv3, and of etcd's gRPC proxy.

// namespaces tests a client whose keys get a hidden prefix.
func namespaces(ctx context.Context, client *clientv3.Client) {
	kv := namespace.NewKV(client, "space/")
	watches := namespace.NewWatcher(client, "space/")
	_, err := kv.Put(ctx, "a", "1")
	must(err)
	whole, err := client.Get(ctx, "space/a")
	must(err)
	check(len(whole.Kvs) == 1, "the prefix is there: %v", whole)
	watched := watches.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(whole.Kvs[0].ModRevision))
	check(string(next(watched).Events[0].Kv.Key) == "a", "the prefix is not shown")
	all, err := kv.Get(ctx, "", clientv3.WithPrefix())
	must(err)
	check(all.Count == 1 && string(all.Kvs[0].Key) == "a", "all keys of the space: %v", all)
}

// leased tests the leasing cache, which must be invalidated when another client writes.
func leased(ctx context.Context, client *clientv3.Client) {
	owner, closeOwner, err := leasing.NewKV(client, "leasing/")
	must(err)
	defer closeOwner()
	other, closeOther, err := leasing.NewKV(client, "leasing/")
	must(err)
	defer closeOther()
	_, err = client.Put(ctx, "leased/a", "1")
	must(err)
	for _, value := range []string{"2", "3", "4"} {
		_, err = owner.Get(ctx, "leased/a")
		must(err)
		_, err = other.Put(ctx, "leased/a", value)
		must(err)
		got, err := owner.Get(ctx, "leased/a")
		must(err)
		check(string(got.Kvs[0].Value) == value, "a key that another client wrote: %v, not %s", got, value)
	}
}

// mirrored copies all keys and then follows their changes, like `etcdctl make-mirror`.
func mirrored(ctx context.Context, client *clientv3.Client) {
	const keys = 2500 // more than one page of the syncer
	for first := 0; first < keys; first += 100 {
		var puts []clientv3.Op
		for number := first; number < first+100; number++ {
			puts = append(puts, clientv3.OpPut(fmt.Sprintf("mirror/%04d", number), "1"))
		}
		_, err := client.Txn(ctx).Then(puts...).Commit()
		must(err)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	syncer := mirror.NewSyncer(client, "mirror/", 0)
	pages, errs := syncer.SyncBase(ctx)
	copied := 0
	for page := range pages {
		copied += len(page.Kvs)
	}
	must(<-errs)
	check(copied == keys, "keys copied: %d", copied)
	_, err := client.Put(ctx, "mirror/0000", "2")
	must(err)
	event := next(syncer.SyncUpdates(ctx)).Events[0]
	check(string(event.Kv.Value) == "2" && event.Kv.Version == 2, "the change after the copy: %v", event)
}

// named tests service discovery through keys, and dials a service by its name.
func named(ctx context.Context, client *clientv3.Client) {
	manager, err := endpoints.NewManager(client, "services/kv")
	must(err)
	address := os.Getenv("STELE_ENDPOINT")
	must(manager.AddEndpoint(ctx, "services/kv/1", endpoints.Endpoint{Addr: address}))
	all, err := manager.List(ctx)
	must(err)
	check(all["services/kv/1"].Addr == address, "endpoints: %v", all)
	builder, err := resolver.NewBuilder(client)
	must(err)
	connection, err := grpc.NewClient("etcd:///services/kv", grpc.WithResolvers(builder),
		grpc.WithTransportCredentials(insecure.NewCredentials()))
	must(err)
	defer connection.Close()
	got, err := pb.NewKVClient(connection).Range(ctx, &pb.RangeRequest{Key: []byte("services/kv/1")})
	must(err)
	check(got.Count == 1, "a range by the service's name: %v", got)
}

// proxied goes through `etcd grpc-proxy`, which coalesces its clients' watches.
func proxied(ctx context.Context, direct *clientv3.Client) {
	socket, err := net.Listen("tcp", "127.0.0.1:0")
	must(err)
	address := socket.Addr().String()
	socket.Close()
	proxy := exec.CommandContext(ctx, "etcd", "grpc-proxy", "start",
		"--endpoints", os.Getenv("STELE_ENDPOINT"), "--listen-addr", address)
	var said strings.Builder
	proxy.Stdout, proxy.Stderr = &said, &said
	must(proxy.Start())
	defer func() {
		must(proxy.Process.Kill())
		proxy.Wait() // it was killed
	}()
	client, err := clientv3.New(clientv3.Config{
		Endpoints:   []string{address},
		DialTimeout: time.Minute,
		Context:     ctx,
		Logger:      zap.NewNop(),
	})
	check(err == nil, "no proxy: %v: %s", err, &said)
	defer client.Close()

	first := client.Watch(ctx, "proxy/", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	second := client.Watch(ctx, "proxy/", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	check(next(first).Created && next(second).Created, "watches through the proxy")
	granted, err := client.Grant(ctx, 60)
	must(err)
	_, err = client.Put(ctx, "proxy/a", "1", clientv3.WithLease(granted.ID))
	must(err)
	for _, watched := range []clientv3.WatchChan{first, second} {
		check(string(next(watched).Events[0].Kv.Value) == "1", "an event through the proxy")
	}
	kept, err := client.KeepAliveOnce(ctx, granted.ID)
	must(err)
	check(kept.TTL == 60, "a lease kept through the proxy: %v", kept)
	_, err = client.Revoke(ctx, granted.ID)
	must(err)
	got, err := direct.Get(ctx, "proxy/a")
	must(err)
	check(got.Count == 0, "the lease took its key along: %v", got)
}
