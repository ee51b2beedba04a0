// Compares what the clients were told with what the cluster has stored.

package main

import (
	"context"
	"fmt"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// A counter has the increments of all clients on one key. A failed one may have taken effect.
type counter struct{ acknowledged, unknown int64 }

func (m *measurement) counterKey(number int) string { return fmt.Sprint(m.prefix, "counter/", number) }

func (m *measurement) verify(etcd *clientv3.Client) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	response, err := etcd.Get(ctx, m.prefix, clientv3.WithPrefix())
	check("read the keys back", err)
	stored := map[string]*mvccpb.KeyValue{}
	for _, kv := range response.Kvs {
		stored[string(kv.Key)] = kv
	}
	m.update(func() { m.compare(stored) })
}

func (m *measurement) compare(stored map[string]*mvccpb.KeyValue) {
	for number, told := range m.counters {
		var value int64
		if kv := stored[m.counterKey(number)]; kv != nil {
			value = parseCounter(kv.Value)
		}
		if value < told.acknowledged || value > told.acknowledged+told.unknown {
			m.violate("a counter is %d after %d acknowledged and %d failed increments", value, told.acknowledged, told.unknown)
		}
	}
	for _, c := range m.clients {
		c.IsLeaseLost = c.IsLeaseLost || stored[c.leaseKey] == nil
		for _, key := range c.acknowledged {
			if stored[key] == nil {
				m.violate("an acknowledged put is lost: %s", key)
			}
		}
	}
	for key, kv := range stored {
		if !strings.HasPrefix(key, m.prefix+"put/") {
			continue
		}
		if kv.Version > 1 {
			m.violate("one put took effect %d times: %s", kv.Version, key)
		}
		for _, c := range m.clients {
			if kv.ModRevision < c.watchedUpTo && !c.watched[kv.ModRevision] {
				m.violate("a watch skipped revision %d", kv.ModRevision)
			}
		}
	}
}
