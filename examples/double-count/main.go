// A counter that counts twice.
//
// A write that times out may still have been applied. The naive client takes the timeout for a
// failure, reads the counter again and adds one more. Its compare-and-swap does not help, because
// the second write is based on a fresh read.
//
//	stele fault add lose-reply --prefix /examples/double-count/ --method Txn --count 1
//	go run ./double-count --naive
package main

import (
	"context"
	"flag"
	"fmt"
	"strconv"

	clientv3 "go.etcd.io/etcd/client/v3"

	"stele.dev/examples/internal/support"
)

const visits = 10

var isNaive = flag.Bool("naive", false, "run the client that has the bug")

// countNaively starts again after any failure.
func countNaively(ctx context.Context, client *clientv3.Client, counter, _ string) {
	support.Retry(func() error {
		for {
			count, unchanged := read(ctx, client, counter)
			response, err := client.Txn(ctx).
				If(unchanged).
				Then(clientv3.OpPut(counter, strconv.Itoa(count+1))).
				Commit()
			if err != nil || response.Succeeded {
				return err
			}
		}
	})
}

// countOnce records the visit in the same transaction, so a retry sees that it was counted.
func countOnce(ctx context.Context, client *clientv3.Client, counter, visit string) {
	support.Retry(func() error {
		for {
			count, unchanged := read(ctx, client, counter)
			response, err := client.Txn(ctx).
				If(unchanged, clientv3.Compare(clientv3.CreateRevision(visit), "=", 0)).
				Then(clientv3.OpPut(counter, strconv.Itoa(count+1)), clientv3.OpPut(visit, "")).
				Else(clientv3.OpGet(visit)).
				Commit()
			if err != nil || response.Succeeded || response.Responses[0].GetResponseRange().Count == 1 {
				return err
			}
		}
	})
}

// read returns the count, and a condition that holds until the counter is written again.
func read(ctx context.Context, client *clientv3.Client, counter string) (int, clientv3.Cmp) {
	kv := support.Get(ctx, client, counter).Kvs[0]
	count, err := strconv.Atoi(string(kv.Value))
	support.Must(err)
	return count, clientv3.Compare(clientv3.ModRevision(counter), "=", kv.ModRevision)
}

func main() {
	support.Run("double-count", func(ctx context.Context, client *clientv3.Client, prefix string) {
		count, counter := countOnce, prefix+"counter"
		if *isNaive {
			count = countNaively
		}
		support.Put(ctx, client, counter, "0")
		for visit := range visits {
			count(ctx, client, counter, fmt.Sprintf("%svisits/%d", prefix, visit))
		}
		counted, _ := read(ctx, client, counter)
		support.Check(counted == visits, "each visit counts once: %d visits, counted %d", visits, counted)
	})
}
