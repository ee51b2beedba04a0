// The end of a lease, and calls about leases.

package main

import (
	"context"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// For leases that must not expire during a group.
const longTTLSeconds = 3600

func (c *cluster) grant(ttlSeconds int64) clientv3.LeaseID {
	return must(c.client.Grant(c.ctx, ttlSeconds)).ID
}

func (c *cluster) grantMany(count int) []clientv3.LeaseID {
	ids := make([]clientv3.LeaseID, count)
	parallel(count, 64, func(i int) { ids[i] = c.grant(longTTLSeconds) })
	return ids
}

// ensureLeases returns that many leases, and grants only those that an earlier row has not.
func (c *cluster) ensureLeases(count int) []clientv3.LeaseID {
	var ids []clientv3.LeaseID
	for _, lease := range must(c.client.Leases(c.ctx)).Leases {
		ids = append(ids, lease.ID)
	}
	return append(ids, c.grantMany(count-len(ids))...)
}

// revocation revokes a lease with that many keys in each operation. The leases' keys are interleaved.
func revocation(keys int) work {
	return func(c *cluster, ops int) operation {
		d := c.newData(ops*keys, 100)
		ids := c.grantMany(ops)
		c.applyToAll(d, func(i int) clientv3.Op { return d.put(i, 1, clientv3.WithLease(ids[i%ops])) })
		c.atEnd(func() { c.verifyDeleted(d) })
		return func(i int) { must(c.client.Revoke(c.ctx, ids[i])) }
	}
}

// expiry stops renewing a lease and waits for its keys' events, so its time is mostly the lease's TTL.
func expiry(keys int) work {
	return func(c *cluster, _ int) operation {
		d := c.newData(keys, 100)
		id := c.grant(3)
		renewing, stopRenewing := context.WithCancel(c.ctx)
		c.atEnd(stopRenewing)
		must(c.client.KeepAlive(renewing, id))
		last := c.write(d, 1, clientv3.WithLease(id))
		return func(int) {
			responses, cancel := c.watch(d.prefix, clientv3.WithPrefix(), clientv3.WithRev(last+1))
			defer cancel()
			stopRenewing()
			receive(responses, keys, func(event *clientv3.Event) { expect("type", event.Type, mvccpb.DELETE) })
		}
	}
}

// registration is the life of an instance in service discovery.
func registration(c *cluster, ops int) operation {
	d := c.newData(ops, 100)
	c.atEnd(func() { c.verifyDeleted(d) })
	return func(i int) {
		id := c.grant(longTTLSeconds)
		c.do(d.put(i, 1, clientv3.WithLease(id)))
		must(c.client.Revoke(c.ctx, id))
	}
}

func timeToLive(keys int) work {
	return func(c *cluster, _ int) operation {
		id := c.grant(longTTLSeconds)
		c.write(c.newData(keys, 100), 1, clientv3.WithLease(id))
		return func(int) {
			response := must(c.client.TimeToLive(c.ctx, id, clientv3.WithAttachedKeys()))
			expect("keys", len(response.Keys), keys)
		}
	}
}

// keepAlives renews all leases once over one stream, as etcd's client does.
func keepAlives(count int) work {
	return func(c *cluster, _ int) operation {
		ids := c.ensureLeases(count)
		service := etcdserverpb.NewLeaseClient(c.client.ActiveConnection())
		stream := must(service.LeaseKeepAlive(c.ctx))
		sendAll := func() {
			for _, id := range ids {
				check(stream.Send(&etcdserverpb.LeaseKeepAliveRequest{ID: int64(id)}))
			}
		}
		return func(int) {
			sent := make(chan error, 1)
			go func() { sent <- try(sendAll) }()
			for range ids {
				expect("TTL", must(stream.Recv()).TTL, longTTLSeconds)
			}
			check(<-sent)
		}
	}
}

func leaseList(count int) work {
	return func(c *cluster, _ int) operation {
		c.ensureLeases(count)
		return func(int) {
			response := must(c.client.Leases(c.ctx))
			expect("leases", len(response.Leases), count)
		}
	}
}
