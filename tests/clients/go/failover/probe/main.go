// The probe with etcd's own client; tests/clients/generated/failover/calls.py says what a probe does.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// gRPC's codes.
const (
	ok               = 0
	unknown          = 2
	deadlineExceeded = 4
)

func main() {
	client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(os.Args[1], ","), Logger: zap.NewNop()})
	if err != nil {
		log.Fatal(err)
	}
	for range time.Tick(100 * time.Millisecond) {
		go report(client, clientv3.OpGet("clientv3"))
		go report(client, clientv3.OpPut("clientv3", ""))
	}
}

func report(client *clientv3.Client, op clientv3.Op) {
	began := time.Now()
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	_, err := client.Do(ctx, op)

	code := ok
	if errors.Is(err, context.DeadlineExceeded) {
		code = deadlineExceeded
	} else if err != nil {
		code = unknown
	}
	fmt.Printf("call %d %d\n", began.UnixMilli(), code)
}
