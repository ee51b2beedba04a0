// What a client does when a call fails. A call that is safe to repeat is repeated. A conditional
// write is not safe to repeat, because it may have been applied although it returned an error.

package support

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// The pause between attempts doubles up to a second, which is about the time of an election.
const firstPause, longestPause = 5 * time.Millisecond, time.Second

// Retry repeats a call while it fails with a temporary error or with one of the given errors. Any
// other error ends the program, including the error of a context that has expired.
func Retry(call func() error, also ...error) {
	for pause := firstPause; ; pause = min(2*pause, longestPause) {
		err := call()
		if !isTemporary(err) && !slices.ContainsFunc(also, func(other error) bool { return errors.Is(err, other) }) {
			Must(err)
			return
		}
		time.Sleep(pause)
	}
}

// isTemporary is true for a timeout, a change of leader, a lost connection and an overloaded server.
func isTemporary(err error) bool {
	var known rpctypes.EtcdError
	if errors.As(err, &known) {
		return known.Code() == codes.Unavailable || errors.Is(err, rpctypes.ErrTooManyRequests)
	}
	return status.Code(err) == codes.Unavailable
}

// Do retries an operation that does no harm if it is applied twice.
func Do(ctx context.Context, client *clientv3.Client, operation clientv3.Op) (response clientv3.OpResponse) {
	Retry(func() (err error) {
		response, err = client.Do(ctx, operation)
		return err
	})
	return response
}

// Get is client.Get with retries.
func Get(ctx context.Context, client *clientv3.Client, key string, options ...clientv3.OpOption) *clientv3.GetResponse {
	return Do(ctx, client, clientv3.OpGet(key, options...)).Get()
}

// GetAt is Get at a revision, or at the current one for 0. Its only error is ErrCompacted.
func GetAt(ctx context.Context, client *clientv3.Client, revision int64, key string, options ...clientv3.OpOption) (response *clientv3.GetResponse, err error) {
	Retry(func() error {
		response, err = client.Get(ctx, key, append(options, clientv3.WithRev(revision))...)
		if errors.Is(err, rpctypes.ErrCompacted) {
			return nil
		}
		return err
	})
	return response, err
}

// Put is client.Put with retries.
func Put(ctx context.Context, client *clientv3.Client, key, value string) *clientv3.PutResponse {
	return Do(ctx, client, clientv3.OpPut(key, value)).Put()
}

// PutIf writes a key and runs more operations if the condition holds, and reports whether it did.
// The condition must stay false once it is false, as a comparison of revisions does.
//
// The transaction also writes a receipt, so that a retry can tell its own earlier write from
// another client's. Run deletes the receipts; a real service would attach them to a lease.
func PutIf(ctx context.Context, client *clientv3.Client, condition clientv3.Cmp, key, value string, more ...clientv3.Op) bool {
	receipt := key + "/receipts/" + rand.Text()
	response := Do(ctx, client, clientv3.OpTxn(
		[]clientv3.Cmp{condition, clientv3.Compare(clientv3.CreateRevision(receipt), "=", 0)},
		append([]clientv3.Op{clientv3.OpPut(key, value), clientv3.OpPut(receipt, "")}, more...),
		[]clientv3.Op{clientv3.OpGet(receipt)},
	)).Txn()
	return response.Succeeded || response.Responses[0].GetResponseRange().Count == 1
}

// NewSession grants a lease and keeps it alive. A lease whose grant lost its reply just expires.
func NewSession(client *clientv3.Client, ttlSeconds int) (session *concurrency.Session) {
	Retry(func() (err error) {
		session, err = concurrency.NewSession(client, concurrency.WithTTL(ttlSeconds))
		return err
	})
	return session
}
