// A client that increments a key with swaps. If it loses, it gets the current value in the same transaction.

package main

import (
	"context"
	"fmt"
	"strconv"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// counter is one client's view of a key.
type counter struct {
	client   *clientv3.Client
	key      string
	revision int64
	value    int
}

func (c *counter) reset(ctx context.Context) error {
	response, err := c.client.Put(ctx, c.key, "0")
	if err != nil {
		return err
	}
	c.revision = response.Header.Revision
	c.value = 0
	return nil
}

// read uses a transaction, because this program's codec abridges the values of a plain get.
func (c *counter) read(ctx context.Context) error {
	response, err := c.client.Txn(ctx).Then(clientv3.OpGet(c.key)).Commit()
	if err != nil {
		return err
	}
	return c.update(response)
}

func (c *counter) increment(ctx context.Context) (hasWon bool, err error) {
	isUnchanged := clientv3.Compare(clientv3.ModRevision(c.key), "=", c.revision)
	put := clientv3.OpPut(c.key, strconv.Itoa(c.value+1))
	response, err := c.client.Txn(ctx).If(isUnchanged).Then(put).Else(clientv3.OpGet(c.key)).Commit()
	if err != nil {
		return false, err
	}
	if !response.Succeeded {
		return false, c.update(response)
	}
	c.revision = response.Header.Revision
	c.value++
	return true, nil
}

// update takes the revision and the value from a transaction's get.
func (c *counter) update(response *clientv3.TxnResponse) (err error) {
	found := response.Responses[0].GetResponseRange().GetKvs()
	if len(found) != 1 {
		return fmt.Errorf("the key %q is missing", c.key)
	}
	c.revision = found[0].ModRevision
	c.value, err = strconv.Atoi(string(found[0].Value))
	return err
}
