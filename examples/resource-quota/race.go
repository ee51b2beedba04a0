// The option --race: several API servers charge one quota. Although it has room, some creations fail,
// unless the server makes the clients take turns.
//
//	stele dev --members 3 --port 0 -- go run ./resource-quota --race 2s

package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"stele.dev/examples/internal/support"
)

// Kubernetes refuses a creation with 409 after so many lost attempts to charge the quota.
const attempts = 4

var raceTime = flag.Duration("race", 0, "let one client for each endpoint charge one large quota for this time, such as 2s")

// outcome counts the creations of one client.
type outcome struct{ created, refused int }

// raceForQuota plays one API server for each endpoint. The quota has room for all of their pods.
func raceForQuota(ctx context.Context, client *clientv3.Client, prefix string) {
	namespace := Namespace{client, prefix}
	support.Must(namespace.writeQuota(ctx, Quota{Hard: math.MaxInt32}, 0))

	endpoints := client.Endpoints()
	outcomes := make([]outcome, len(endpoints))
	end := time.Now().Add(*raceTime)
	var group sync.WaitGroup
	for number, endpoint := range endpoints {
		group.Go(func() {
			own := support.Connect(ctx, []string{endpoint})
			defer own.Close()
			outcomes[number] = createUntil(ctx, Namespace{own, prefix}, number, end)
		})
	}
	group.Wait()

	var rows [][]any
	created := 0
	for number, each := range outcomes {
		rows = append(rows, []any{endpoints[number], each.created, each.refused})
		created += each.created
	}
	quota, _ := namespace.readQuota(ctx)
	support.Check(quota.Used == created, "each pod is charged once: %d pods, %d charges", created, quota.Used)
	support.Table([]string{"endpoint", "pods created", "refused with 409"}, rows)
}

func createUntil(ctx context.Context, namespace Namespace, server int, end time.Time) (result outcome) {
	for time.Now().Before(end) {
		if errors.Is(namespace.chargeOrGiveUp(ctx), errConflict) {
			result.refused++
			continue
		}
		pod := fmt.Sprintf("pod-%d-%d", server, result.created)
		support.Put(ctx, namespace.client, namespace.podKey(pod), "{}")
		result.created++
	}
	return result
}

func (n Namespace) chargeOrGiveUp(ctx context.Context) error {
	for range attempts {
		quota, resourceVersion := n.readQuota(ctx)
		quota.Used++
		if n.writeQuota(ctx, quota, resourceVersion) == nil {
			return nil
		}
	}
	return errConflict
}
