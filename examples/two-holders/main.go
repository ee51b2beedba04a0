// Two holders of one lock.
//
// Two workers each take a lock, read a balance, work for a while, and write the balance plus one.
// The lock is a key with a lease. If the lease ends during the work, the other worker gets the lock
// too. The naive worker writes anyway, and one deposit is lost.
//
//	stele fault add expire-lease --prefix /examples/two-holders/lock
//	go run ./two-holders --naive
package main

import (
	"context"
	"flag"
	"strconv"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"stele.dev/examples/internal/support"
)

const (
	workers    = 2
	workTime   = 2 * time.Second
	ttlSeconds = 10
)

var isNaive = flag.Bool("naive", false, "run the client that has the bug")

// Account is a balance and the lock that protects it.
type Account struct {
	client        *clientv3.Client
	lock, balance string
}

// depositNaively assumes that it holds the lock until it unlocks.
func (a Account) depositNaively(ctx context.Context) {
	_, unlock := a.acquire(ctx)
	defer unlock()
	balance := a.read(ctx)
	time.Sleep(workTime)
	support.Put(ctx, a.client, a.balance, strconv.Itoa(balance+1))
}

// deposit has the server check the lock as part of the write, and starts again if it was lost. A
// check before the write would not be enough, because the lease can end between the two.
func (a Account) deposit(ctx context.Context) {
	for isWritten := false; !isWritten; {
		stillHeld, unlock := a.acquire(ctx)
		balance := a.read(ctx)
		time.Sleep(workTime)
		isWritten = support.PutIf(ctx, a.client, stillHeld, a.balance, strconv.Itoa(balance+1))
		unlock()
	}
}

// acquire waits for the lock. The condition holds as long as the caller has the lock.
func (a Account) acquire(ctx context.Context) (stillHeld clientv3.Cmp, unlock func()) {
	session := support.NewSession(a.client, ttlSeconds)
	take := clientv3.OpTxn(
		[]clientv3.Cmp{clientv3.Compare(clientv3.CreateRevision(a.lock), "=", 0)},
		[]clientv3.Op{clientv3.OpPut(a.lock, "", clientv3.WithLease(session.Lease()))},
		[]clientv3.Op{clientv3.OpGet(a.lock)},
	)
	for ; ; time.Sleep(50 * time.Millisecond) {
		response := support.Do(ctx, a.client, take).Txn()
		// After a lost reply, the key exists and has this session's lease.
		if response.Succeeded || response.Responses[0].GetResponseRange().Kvs[0].Lease == int64(session.Lease()) {
			// Close revokes the lease. If that fails, the lease has ended or will expire.
			return clientv3.Compare(clientv3.LeaseValue(a.lock), "=", session.Lease()), func() { _ = session.Close() }
		}
	}
}

func (a Account) read(ctx context.Context) int {
	balance, err := strconv.Atoi(string(support.Get(ctx, a.client, a.balance).Kvs[0].Value))
	support.Must(err)
	return balance
}

func main() {
	support.Run("two-holders", func(ctx context.Context, client *clientv3.Client, prefix string) {
		account := Account{client, prefix + "lock", prefix + "balance"}
		deposit := account.deposit
		if *isNaive {
			deposit = account.depositNaively
		}
		support.Put(ctx, client, account.balance, "0")
		var group sync.WaitGroup
		for range workers {
			group.Go(func() { deposit(ctx) })
		}
		group.Wait()
		balance := account.read(ctx)
		support.Check(balance == workers, "no deposit is lost: %d deposits, balance %d", workers, balance)
	})
}
