// Leader election, and why winning one is not enough.
//
// Three candidates elect a leader, which appends to a journal. One election uses a record that the
// leader renews, as in Kubernetes, and the other uses a lease. In both, a leader pauses (as in a
// long garbage collection), still believes that it leads, and writes. No election can prevent that.
// The fix is fencing: each write has the condition that the writer is still the leader.
//
//	go run ./leader-election --endpoints 127.0.0.1:2379
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"stele.dev/examples/internal/support"
)

const (
	candidates = 3
	terms      = 4
	// The number of entries that a leader appends before it pauses.
	entriesPerTerm = 5
	leaseDuration  = 2 * time.Second
)

// Leadership is how a candidate becomes the leader, and how it proves it.
type Leadership interface {
	// Campaign waits until the candidate leads.
	Campaign(ctx context.Context, candidate string)
	// Claim returns a condition that is true until another candidate is elected.
	Claim() clientv3.Cmp
	// StandStill stops all renewals without the candidate noticing, as if its process were paused.
	StandStill()
}

func main() {
	support.Run("leader-election", func(ctx context.Context, client *clientv3.Client, prefix string) {
		rows := [][]any{
			run(ctx, client, prefix+"record/", "by record", func(key string) Leadership {
				return &byRecord{client: client, key: key}
			}),
			run(ctx, client, prefix+"lease/", "by lease", func(key string) Leadership {
				return &byLease{client: client, key: key}
			}),
		}
		support.Table([]string{"election", "leaders", "entries", "late writes refused"}, rows)
	})
}

// run pauses each leader in turn until its lease has expired.
func run(ctx context.Context, client *clientv3.Client, prefix, name string, join func(key string) Leadership) []any {
	journal := prefix + "journal/"
	refused := 0
	var previous Leadership
	for term := range terms {
		candidate := fmt.Sprintf("candidate-%d", term%candidates)
		leadership := join(prefix + "leader")
		// This waits until the previous leader's lease expires.
		leadership.Campaign(ctx, candidate)
		for entry := range entriesPerTerm {
			key := fmt.Sprintf("%s%06d", journal, term*entriesPerTerm+entry)
			for !write(ctx, client, key, candidate, leadership.Claim()) {
				// Even a running leader can lose its lease, if its renewals do not get through.
				leadership.Campaign(ctx, candidate)
			}
		}
		if previous != nil {
			// The former leader wakes up in the middle of its work.
			support.Check(!write(ctx, client, journal+"late", "late", previous.Claim()), "a former leader's entry is refused")
			refused++
		}
		leadership.StandStill()
		previous = leadership
	}

	entries := support.Get(ctx, client, journal, clientv3.WithPrefix(), clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend))
	support.Check(len(entries.Kvs) == terms*entriesPerTerm, "every leader's entries are there, and no others: %d", len(entries.Kvs))
	for i, entry := range entries.Kvs {
		expected := fmt.Sprintf("candidate-%d", i/entriesPerTerm%candidates)
		support.Check(string(entry.Value) == expected, "entry %d is of %s, not %s: terms never mix", i, entry.Value, expected)
	}
	return []any{name, terms, len(entries.Kvs), refused}
}

// write stores an entry if the claim holds. Each entry has its own key, so a retry does no harm.
func write(ctx context.Context, client *clientv3.Client, key, candidate string, claim clientv3.Cmp) bool {
	put := clientv3.OpTxn([]clientv3.Cmp{claim}, []clientv3.Op{clientv3.OpPut(key, candidate)}, nil)
	return support.Do(ctx, client, put).Txn().Succeeded
}

// record has the fields of a Kubernetes Lease object. Other candidates ignore its timestamps and
// measure how long it stays unchanged, so clocks need not agree.
type record struct {
	HolderIdentity       string    `json:"holderIdentity"`
	LeaseDurationSeconds int       `json:"leaseDurationSeconds"`
	AcquireTime          time.Time `json:"acquireTime"`
	RenewTime            time.Time `json:"renewTime"`
	LeaseTransitions     int       `json:"leaseTransitions"`
}

type byRecord struct {
	client *clientv3.Client
	key    string
	// The record as this candidate wrote it. No two terms have the same record.
	written string
}

func (b *byRecord) Campaign(ctx context.Context, candidate string) {
	var seen int64
	var seenSince time.Time
	for {
		response := support.Get(ctx, b.client, b.key)
		var present record
		var revision int64
		if len(response.Kvs) == 1 {
			revision = response.Kvs[0].ModRevision
			support.Must(json.Unmarshal(response.Kvs[0].Value, &present))
		}
		if revision != seen {
			seen, seenSince = revision, time.Now()
		}
		if revision == 0 || time.Since(seenSince) > leaseDuration {
			now := time.Now()
			next, err := json.Marshal(record{
				HolderIdentity:       candidate,
				LeaseDurationSeconds: int(leaseDuration.Seconds()),
				AcquireTime:          now,
				RenewTime:            now,
				LeaseTransitions:     present.LeaseTransitions + 1,
			})
			support.Must(err)
			// If several candidates see an expired record, only one write succeeds.
			unchanged := clientv3.Compare(clientv3.ModRevision(b.key), "=", revision)
			if support.PutIf(ctx, b.client, unchanged, b.key, string(next)) {
				b.written = string(next)
				return
			}
		}
		time.Sleep(leaseDuration / 10)
	}
}

// StandStill does nothing, because this leader finishes before its first renewal.
func (b *byRecord) StandStill() {}

func (b *byRecord) Claim() clientv3.Cmp {
	return clientv3.Compare(clientv3.Value(b.key), "=", b.written)
}

// byLease is clientv3's election: each candidate has a key under a lease of its own, and the oldest
// key leads. When the holder stops renewing, the server deletes the key.
type byLease struct {
	client   *clientv3.Client
	key      string
	session  *concurrency.Session
	election *concurrency.Election
}

func (b *byLease) Campaign(ctx context.Context, candidate string) {
	// The lease can expire during the campaign, and the watch for the older keys can be compacted.
	support.Retry(func() error {
		if b.session != nil {
			b.session.Orphan()
		}
		b.session = support.NewSession(b.client, int(leaseDuration.Seconds()))
		b.election = concurrency.NewElection(b.session, b.key)
		return b.election.Campaign(ctx, candidate)
	}, rpctypes.ErrLeaseNotFound, rpctypes.ErrCompacted)
}

func (b *byLease) StandStill() { b.session.Orphan() }

func (b *byLease) Claim() clientv3.Cmp {
	return clientv3.Compare(clientv3.CreateRevision(b.election.Key()), "=", b.election.Rev())
}
