// What programs build on etcd: a queue, a lock, an election, and transactions that retry.

package main

import (
	"context"
	"strconv"
	"sync/atomic"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// The sessions that want the lock or the leadership at the same time.
const contenders = 50

// queue puts an item, gets the first one and deletes it, after that many items have passed.
func queue(passed int) work {
	return func(c *cluster, _ int) operation {
		d := c.newData(passed, 256)
		c.write(d, 1)
		c.deleteAll(d)
		return func(i int) {
			item := passed + i
			c.do(d.put(item, 1))
			d.verify(c.get(d.prefix, clientv3.WithFirstKey()...).Kvs, item, 1)
			response := must(c.client.Delete(c.ctx, d.key(item)))
			expect("deleted", response.Deleted, 1)
		}
	}
}

// A release gives up a lock or a leadership.
type release func(context.Context) error

func mutex(c *cluster, _ int) operation {
	return c.contend(func(session *concurrency.Session) release {
		lock := concurrency.NewMutex(session, "/mutex")
		check(lock.Lock(c.ctx))
		return lock.Unlock
	})
}

func election(c *cluster, _ int) operation {
	return c.contend(func(session *concurrency.Session) release {
		candidacy := concurrency.NewElection(session, "/election")
		check(candidacy.Campaign(c.ctx, "candidate"))
		leader := must(candidacy.Leader(c.ctx))
		expect("leader", string(leader.Kvs[0].Key), candidacy.Key())
		return candidacy.Resign
	})
}

// contend gives each operation a session, and checks that only one of them holds what it acquires.
func (c *cluster) contend(acquire func(*concurrency.Session) release) operation {
	sessions := make(chan *concurrency.Session, contenders)
	for range contenders {
		session := must(concurrency.NewSession(c.client))
		c.atEnd(session.Orphan)
		sessions <- session
	}

	var holders atomic.Int64
	useSession := func(session *concurrency.Session) {
		release := acquire(session)
		expect("holders", holders.Add(1), 1)
		// The holder makes one call, so that a second holder would overlap with it.
		c.revision()
		holders.Add(-1)
		check(release(c.ctx))
	}
	return func(int) {
		session := <-sessions
		if err := try(func() { useSession(session) }); err != nil {
			// Otherwise the other operations would wait for this session until the group's timeout.
			session.Close()
			check(err)
		}
		sessions <- session
	}
}

// transfers moves amounts between 100 accounts, with the client's software transactional memory.
func transfers(c *cluster, _ int) operation {
	accounts := c.newData(100, 1)
	// Its later reads are serializable at the first one's revision, which another member may still lack.
	client := c.connect(clientv3.Config{Endpoints: []string{c.firstURL()}})
	c.atEnd(func() {
		check(client.Close())
		sum := 0
		for _, kv := range c.list(accounts).Kvs {
			sum += balance(string(kv.Value))
		}
		expect("sum", sum, 0)
	})
	return func(amount int) {
		from := accounts.key(accounts.pick(amount))
		to := accounts.key(accounts.pick(amount + 31))
		transfer := func(stm concurrency.STM) error {
			stm.Put(from, strconv.Itoa(balance(stm.Get(from))-amount))
			stm.Put(to, strconv.Itoa(balance(stm.Get(to))+amount))
			return nil
		}
		must(concurrency.NewSTM(client, transfer))
	}
}

// balance is 0 for an account that does not exist yet. It cannot fail, because a panic in the
// client's goroutine would end the program; a damaged value shows in the sum.
func balance(value string) int {
	amount, _ := strconv.Atoi(value)
	return amount
}
