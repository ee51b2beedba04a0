// Resource quota: two pods want one GPU, and one gets it.
//
// An API server admits a pod in two steps: it charges the namespace's quota, then it creates the
// pod. The charge is written only if the quota is unchanged since it was read, so two pods cannot
// both get the last GPU. If the second step fails, the charge leaks. A controller periodically
// compares charges with pods and refunds the difference.
//
//	go run ./resource-quota --endpoints 127.0.0.1:2379
//
// With --race, it shows instead how API servers race for one quota; see race.go.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"

	"stele.dev/examples/internal/support"
)

const (
	races      = 50
	contenders = 2
	// The controller must refund a leaked charge within this many checks.
	looks = 20
)

// Quota says how many GPUs a namespace may use, and how many it has been charged for.
type Quota struct {
	Hard int `json:"hard"`
	Used int `json:"used"`
}

var (
	errConflict  = errors.New("409 Conflict: the quota has been modified")
	errForbidden = errors.New("403 Forbidden: exceeded quota")
	errCreation  = errors.New("500 Internal Server Error: a later admission step failed")
)

// Namespace has one quota and pods of one GPU each.
type Namespace struct {
	client *clientv3.Client
	prefix string
}

func (n Namespace) quotaKey() string         { return n.prefix + "quota" }
func (n Namespace) podKey(pod string) string { return n.prefix + "pods/" + pod }

func (n Namespace) readQuota(ctx context.Context) (quota Quota, resourceVersion int64) {
	response := support.Get(ctx, n.client, n.quotaKey())
	support.Check(len(response.Kvs) == 1, "the quota is there")
	support.Must(json.Unmarshal(response.Kvs[0].Value, &quota))
	return quota, response.Kvs[0].ModRevision
}

// writeQuota fails if the quota has changed since it was read.
func (n Namespace) writeQuota(ctx context.Context, quota Quota, resourceVersion int64) error {
	value, err := json.Marshal(quota)
	support.Must(err)
	unchanged := clientv3.Compare(clientv3.ModRevision(n.quotaKey()), "=", resourceVersion)
	if !support.PutIf(ctx, n.client, unchanged, n.quotaKey(), string(value)) {
		return errConflict
	}
	return nil
}

// Create charges the quota and creates the pod. To simulate a failure between these two steps, pass
// an error as the last argument.
func (n Namespace) Create(ctx context.Context, pod string, between error) (conflicts int, err error) {
	for {
		quota, resourceVersion := n.readQuota(ctx)
		if quota.Used == quota.Hard {
			return conflicts, errForbidden
		}
		quota.Used++
		if n.writeQuota(ctx, quota, resourceVersion) == nil {
			break
		}
		conflicts++
	}
	if between != nil {
		return conflicts, between
	}
	support.Put(ctx, n.client, n.podKey(pod), "{}")
	return conflicts, nil
}

// Resync is the controller that refunds charges without a pod. A pod that is still being created
// also has such a charge, so Resync corrects only a quota that is unchanged since the last check.
// The time between checks must be longer than it takes to create a pod.
type Resync struct {
	namespace Namespace
	lastSeen  int64
}

// Look runs one check and returns the number of charges that it refunded.
func (r *Resync) Look(ctx context.Context) int {
	quota, resourceVersion := r.namespace.readQuota(ctx)
	isUntouched := resourceVersion == r.lastSeen
	r.lastSeen = resourceVersion
	pods := support.Get(ctx, r.namespace.client, r.namespace.podKey(""), clientv3.WithPrefix(), clientv3.WithCountOnly())
	surplus := quota.Used - int(pods.Count)
	if surplus == 0 || !isUntouched {
		return 0
	}
	quota.Used = int(pods.Count)
	if errors.Is(r.namespace.writeQuota(ctx, quota, resourceVersion), errConflict) {
		// The quota has just changed, so leave it for the next check.
		return 0
	}
	return surplus
}

func main() {
	support.Run("resource-quota", func(ctx context.Context, client *clientv3.Client, prefix string) {
		support.Check(*raceTime >= 0, "--race %v is a positive time, such as 2s", *raceTime)
		if *raceTime > 0 {
			raceForQuota(ctx, client, prefix)
			return
		}

		var created, refused, conflicts int
		for race := range races {
			namespace := Namespace{client, fmt.Sprintf("%srace-%d/", prefix, race)}
			support.Must(namespace.writeQuota(ctx, Quota{Hard: 1}, 0))
			won, lost, collided := compete(ctx, namespace)
			support.Check(won == 1 && lost == contenders-1, "one GPU, one pod: %d", won)
			created, refused, conflicts = created+won, refused+lost, conflicts+collided
		}

		// A pod is charged but never created.
		namespace := Namespace{client, prefix + "leak/"}
		support.Must(namespace.writeQuota(ctx, Quota{Hard: 1}, 0))
		_, err := namespace.Create(ctx, "unlucky", errCreation)
		support.Check(errors.Is(err, errCreation), "the creation fails: %v", err)
		_, err = namespace.Create(ctx, "next", nil)
		support.Check(errors.Is(err, errForbidden), "the GPU is free and charged for: %v", err)
		controller := Resync{namespace: namespace}
		support.Check(controller.Look(ctx) == 0, "the first look changes nothing: the pod may still come")
		// The second look refunds it, unless another client writes the quota just then.
		givenBack := 0
		for look := 0; look < looks && givenBack == 0; look++ {
			givenBack = controller.Look(ctx)
		}
		support.Check(givenBack == 1, "a later look gives the charge back")
		_, err = namespace.Create(ctx, "next", nil)
		support.Must(err)

		support.Table(
			[]string{"races for one GPU", "pods created", "refused", "conflicts", "charges given back"},
			[][]any{{races, created, refused, conflicts, givenBack}},
		)
	})
}

// compete creates several pods concurrently.
func compete(ctx context.Context, namespace Namespace) (created, refused, conflicts int) {
	var lock sync.Mutex
	var group sync.WaitGroup
	for number := range contenders {
		group.Go(func() {
			collided, err := namespace.Create(ctx, fmt.Sprintf("pod-%d", number), nil)
			lock.Lock()
			defer lock.Unlock()
			conflicts += collided
			if errors.Is(err, errForbidden) {
				refused++
				return
			}
			support.Must(err)
			created++
		})
	}
	group.Wait()
	return created, refused, conflicts
}
