// After a failed Resign, a second one returns nil, and the caller still leads:
//
//	stele dev --explore -- go test ./resign
package resign

import (
	"os"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"stele.dev/examples/internal/support"
)

func TestNoLeaderAfterResign(t *testing.T) {
	ctx := t.Context()
	client := support.Connect(ctx, []string{os.Getenv("ETCD_ENDPOINTS")})
	election := concurrency.NewElection(support.NewSession(client, 5), "/election")
	support.Retry(func() error { return election.Campaign(ctx, "ann") })
	support.Retry(func() error { return election.Resign(ctx) })
	if support.Get(ctx, client, "/election/", clientv3.WithPrefix()).Count > 0 {
		t.Fatal("ann has resigned, but still leads")
	}
}
