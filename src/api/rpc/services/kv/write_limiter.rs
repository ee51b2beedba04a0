//! Enforces the write rates of prefixes on this member, before a write is proposed.
//!
//! Each rate has a token bucket. A write passes unless one of its buckets is empty, and is then
//! charged in full, even if that puts a bucket into debt. So a large write is as likely to pass as
//! a small one, and the debt keeps the average at the rate. The buckets are not replicated, and are
//! full after a restart.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::limits::{Overload, OverloadDetails, Overloaded, refuse_with};
use crate::metrics;
use crate::proto::etcdserverpb::compare::TargetUnion;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{PutRequest, TxnRequest};
use crate::proto::space::WriteRate;
use crate::state::mvcc::Store;

/// A bucket holds the bytes of this much time. Other clients' writes wait behind a burst in the
/// raft log, so it is short.
const BURST: Duration = Duration::from_millis(100);

/// The bytes that one request writes under each prefix that has a rate.
#[derive(Default)]
pub(super) struct WriteCharges(BTreeMap<Bytes, WriteCharge>);

struct WriteCharge {
    bytes_per_second: i64,
    bytes: usize,
}

impl WriteCharges {
    /// Counts the compared values and the puts of both branches, because all of them are written to
    /// the raft log. Compared values are charged to the prefixes that the transaction writes.
    /// Otherwise a user who may only read a prefix could use up its rate.
    pub(super) fn of_txn(store: &Store, txn: &TxnRequest) -> WriteCharges {
        let mut charges = WriteCharges::default();
        let compared_bytes = charges.add_txn(store, txn);
        charges.0.retain(|_, charge| {
            charge.bytes += compared_bytes;
            charge.bytes > 0
        });
        charges
    }

    /// Adds the puts, and the deletions at no cost. Returns the size of the compared values.
    fn add_txn(&mut self, store: &Store, txn: &TxnRequest) -> usize {
        let mut compared_bytes = 0;
        for compare in &txn.compare {
            if let Some(TargetUnion::Value(value)) = &compare.target_union {
                compared_bytes += value.len();
            }
        }
        for op in txn.success.iter().chain(&txn.failure) {
            match &op.request {
                Some(Op::RequestPut(put)) => self.add_put(store, put),
                Some(Op::RequestDeleteRange(delete)) => self.add_key(store, &delete.key, 0),
                Some(Op::RequestTxn(nested)) => compared_bytes += self.add_txn(store, nested),
                Some(Op::RequestRange(_)) | None => {}
            }
        }
        compared_bytes
    }

    fn add_put(&mut self, store: &Store, put: &PutRequest) {
        // With `ignore_value`, the store writes the old value again. A client that repeats such
        // puts keeps its keys in the cache.
        let kept = put
            .ignore_value
            .then(|| store.recent_record_bytes(&put.key));
        let bytes = kept.flatten().unwrap_or(put.key.len() + put.value.len());
        self.add_key(store, &put.key, bytes);
    }

    fn add_key(&mut self, store: &Store, key: &[u8], bytes: usize) {
        for rate in store.write_rates_of(key) {
            self.add(rate, bytes);
        }
    }

    fn add(&mut self, rate: WriteRate, bytes: usize) {
        let first = WriteCharge {
            bytes_per_second: rate.bytes_per_second,
            bytes: 0,
        };
        self.0.entry(rate.prefix).or_insert(first).bytes += bytes;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[derive(Default)]
pub(crate) struct WriteLimiter {
    buckets: Mutex<WriteBuckets>,
}

impl WriteLimiter {
    /// Charges a write, or refuses it.
    pub(super) fn admit(&self, store: &Store, charges: &WriteCharges) -> Result<(), Overloaded> {
        let mut buckets = self.buckets.lock();
        let (now, count) = (Instant::now(), buckets.by_prefix.len());
        let taken = buckets.take(charges, now);
        if buckets.by_prefix.len() > count {
            buckets.keep_only(&store.write_rates());
        }
        let Err(exceeded) = taken else {
            return Ok(());
        };
        drop(buckets);
        let prefix = exceeded.prefix.escape_ascii().to_string();
        metrics::STELE_WRITE_RATE_REFUSALS_TOTAL
            .with_label_values(&[&prefix])
            .inc();
        let details = OverloadDetails {
            prefix: Some(prefix),
            bytes_per_second: Some(exceeded.bytes_per_second),
            error: None,
        };
        Err(refuse_with(Overload::WriteRate, details))
    }

    /// Takes back the charges of a write that was withdrawn, because its client sends it again.
    pub(super) fn refund(&self, charges: &WriteCharges) {
        let mut buckets = self.buckets.lock();
        for (prefix, charge) in &charges.0 {
            if let Some(bucket) = buckets.by_prefix.get_mut(prefix) {
                bucket.balance_bytes += charge.bytes as f64;
            }
        }
    }
}

/// The limiter's state. It reads no clock.
#[derive(Default)]
struct WriteBuckets {
    by_prefix: BTreeMap<Bytes, WriteBucket>,
}

impl WriteBuckets {
    /// Charges all buckets or none, so that refused writes under an inner prefix do not use up the
    /// rate of an outer one. The error is the outermost rate that is exceeded.
    fn take(&mut self, charges: &WriteCharges, now: Instant) -> Result<(), WriteRate> {
        for (prefix, charge) in &charges.0 {
            let bucket = self.refilled(prefix, charge.bytes_per_second, now);
            if bucket.balance_bytes <= 0.0 {
                return Err(WriteRate {
                    prefix: prefix.clone(),
                    bytes_per_second: charge.bytes_per_second,
                });
            }
        }
        for (prefix, charge) in &charges.0 {
            let bucket = self.refilled(prefix, charge.bytes_per_second, now);
            bucket.balance_bytes -= charge.bytes as f64;
        }
        Ok(())
    }

    /// A changed rate starts with a full bucket, so that raising a rate helps at once.
    fn refilled(&mut self, prefix: &Bytes, rate: i64, now: Instant) -> &mut WriteBucket {
        let burst_bytes = rate as f64 * BURST.as_secs_f64();
        let full = WriteBucket {
            bytes_per_second: rate,
            balance_bytes: burst_bytes,
            refilled_at: now,
        };
        let bucket = self.by_prefix.entry(prefix.clone()).or_insert(full);
        if bucket.bytes_per_second != rate {
            *bucket = full;
        }
        let earned_bytes = rate as f64 * (now - bucket.refilled_at).as_secs_f64();
        bucket.balance_bytes = burst_bytes.min(bucket.balance_bytes + earned_bytes);
        bucket.refilled_at = now;
        bucket
    }

    /// Drops the buckets of removed rates. `rates` is sorted by prefix.
    fn keep_only(&mut self, rates: &[WriteRate]) {
        let has_rate = |prefix: &Bytes| rates.binary_search_by(|it| it.prefix.cmp(prefix)).is_ok();
        self.by_prefix.retain(|prefix, _| has_rate(prefix));
    }
}

#[derive(Clone, Copy)]
struct WriteBucket {
    bytes_per_second: i64,
    /// Negative while the bucket is in debt.
    balance_bytes: f64,
    refilled_at: Instant,
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::proto::etcdserverpb::{DeleteRangeRequest, RangeRequest, RequestOp};
    use crate::proto::space::Quota;
    use crate::state::storage::{Engine, Settings};

    const MILLISECOND: Duration = Duration::from_millis(1);

    fn rate(prefix: &'static str, bytes_per_second: i64) -> WriteRate {
        WriteRate {
            prefix: prefix.into(),
            bytes_per_second,
        }
    }

    fn write(rates: &[&WriteRate], bytes: usize) -> WriteCharges {
        let mut charges = WriteCharges::default();
        for &rate in rates {
            charges.add(rate.clone(), bytes);
        }
        charges
    }

    #[test]
    fn writes_of_any_size_pass_at_the_average_rate() {
        let (limit, start) = (rate("a", 1_000_000), Instant::now());
        for bytes in [2000, 99_000, 1_500_000] {
            let (mut buckets, charges) = (WriteBuckets::default(), write(&[&limit], bytes));
            let attempts = (0..60_000).map(|at| buckets.take(&charges, start + MILLISECOND * at));
            let passed = attempts.flatten().count() * bytes;
            let expected = 60_000_000..=60_100_000 + bytes;
            assert!(expected.contains(&passed), "{passed} in writes of {bytes}");
        }
    }

    #[test]
    fn a_long_pause_earns_only_the_burst() {
        let (mut buckets, start) = (WriteBuckets::default(), Instant::now());
        let charges = write(&[&rate("a", 1_000_000)], 30_000);
        for now in [start, start + Duration::from_secs(3600)] {
            let passed = (0..100).filter(|_| buckets.take(&charges, now).is_ok());
            assert_eq!(passed.count(), 4);
        }
    }

    #[test]
    fn a_large_write_passes_as_soon_as_a_small_one_would() {
        let (mut buckets, start) = (WriteBuckets::default(), Instant::now());
        let limit = rate("a", 1000);
        buckets.take(&write(&[&limit], 110), start).unwrap();
        let large = write(&[&limit], 1_000_000);
        buckets.take(&large, start + MILLISECOND * 9).unwrap_err();
        buckets.take(&large, start + MILLISECOND * 11).unwrap();
    }

    #[test]
    fn a_write_needs_all_its_buckets_and_a_refused_one_costs_nothing() {
        let (mut buckets, now) = (WriteBuckets::default(), Instant::now());
        let (outer, inner, other) = (rate("a", 2500), rate("ab", 10), rate("ac", 9000));
        let mut take = |rates: &[&WriteRate]| buckets.take(&write(rates, 100), now);
        assert_eq!(take(&[&outer, &inner]), Ok(()));
        for _ in 0..10 {
            assert_eq!(take(&[&outer, &inner]), Err(inner.clone()));
        }
        assert_eq!(take(&[&outer]), Ok(()));
        assert_eq!(take(&[&outer, &other]), Ok(()));
        assert_eq!(take(&[&outer, &other]), Err(outer.clone()));
    }

    #[test]
    fn a_changed_rate_has_no_debt() {
        let (mut buckets, now) = (WriteBuckets::default(), Instant::now());
        let mut take = |limit| buckets.take(&write(&[&rate("a", limit)], 1000), now);
        let passed = [1, 1, 2, 2].map(|limit| take(limit).is_ok());
        assert_eq!(passed, [true, false, true, false]);
    }

    #[test]
    fn each_put_is_charged_to_every_rate_that_covers_it() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &Settings::default()).unwrap();
        let (store, mut writer) = Store::open(Arc::new(engine)).unwrap();
        let size_quota = Quota {
            max_keys: 1,
            ..Quota::default()
        };
        writer.set_quota(&size_quota).unwrap().unwrap();
        writer.commit(1, 1).unwrap();
        assert!(!store.has_write_rates());
        for (index, prefix) in (2..).zip(["", "a", "ab", "b", "d"]) {
            let stored = rate(prefix, 1).to_stored();
            writer.set_quota(&stored).unwrap().unwrap();
            writer.commit(index, 1).unwrap();
        }
        assert!(store.has_write_rates());

        let op = |op| RequestOp { request: Some(op) };
        let put = |key: &'static str, value_bytes| {
            op(Op::RequestPut(PutRequest {
                key: key.into(),
                value: vec![0; value_bytes].into(),
                ..PutRequest::default()
            }))
        };
        let delete = op(Op::RequestDeleteRange(DeleteRangeRequest {
            key: "d".into(),
            ..DeleteRangeRequest::default()
        }));
        let txn = |success, failure| TxnRequest {
            success,
            failure,
            ..TxnRequest::default()
        };
        let nested = op(Op::RequestTxn(txn(vec![put("b", 99)], vec![put("c", 999)])));
        let txn = txn(vec![put("ab", 0), delete], vec![put("ac", 8), nested]);
        let charges = WriteCharges::of_txn(&store, &txn);
        let found = Vec::from_iter(charges.0.iter().map(|(prefix, it)| (&**prefix, it.bytes)));
        let expected = [("", 1112), ("a", 12), ("ab", 2), ("b", 100)];
        assert_eq!(found, expected.map(|(it, bytes)| (it.as_bytes(), bytes)));

        let mut staged = writer.begin();
        staged.put("d".into(), vec![0; 500].into(), 0).unwrap();
        staged.finish();
        writer.commit(7, 1).unwrap();
        let again = PutRequest {
            key: "d".into(),
            ignore_value: true,
            ..PutRequest::default()
        };
        store
            .range(&RangeRequest {
                key: "d".into(),
                ..RangeRequest::default()
            })
            .unwrap();
        let again = crate::state::machine::txn::of(again);
        assert!(WriteCharges::of_txn(&store, &again).0[&b"d"[..]].bytes > 500);

        // The bucket of a removed rate is dropped when the next bucket is created.
        let limiter = WriteLimiter::default();
        assert!(limiter.admit(&store, &write(&[&rate("a", 1)], 1)).is_ok());
        let stored = WriteRate::stored_prefix(b"a");
        writer.remove_quota(&stored).unwrap();
        writer.commit(8, 1).unwrap();
        assert!(limiter.admit(&store, &write(&[&rate("b", 1)], 1)).is_ok());
        let buckets = limiter.buckets.lock();
        assert_eq!(Vec::from_iter(buckets.by_prefix.keys()), ["b"]);
    }
}
