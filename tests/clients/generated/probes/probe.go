// The probe in Go; ../failover/calls.py says what a probe does. It is built with the example's scheduler.go.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
)

func main() {
	// Unlike the example, a probe leaves the retries of reads to gRPC.
	config, err := os.ReadFile("proto/service-config.json")
	if err != nil {
		log.Fatal(err)
	}
	serviceConfig = string(config)
	client, err := Connect(os.Args[1], "", "")
	if err != nil {
		log.Fatal(err)
	}
	for range time.Tick(100 * time.Millisecond) {
		go report(client.kv.Range, &pb.RangeRequest{Key: []byte("go")})
		go report(client.kv.Put, &pb.PutRequest{Key: []byte("go")})
	}
}

func report[Q, R any](method func(context.Context, Q, ...grpc.CallOption) (R, error), request Q) {
	began := time.Now()
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	_, err := method(ctx, request)
	fmt.Printf("call %d %d\n", began.UnixMilli(), status.Code(err))
}
