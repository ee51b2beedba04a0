//! Resets keys to an earlier state, for `stele restore-range` and the console.
//!
//! The caller finds the keys. This module writes them in transactions, each of which checks that
//! its keys have not changed since the caller read them.
//!
//! An undo leaves a key alone if it has a lease or had one. Such a key often says that a client holds
//! something, and that client does not learn of the undo. Nothing tells a lock from other leased keys,
//! or its release from a deletion by mistake.

use bytes::Bytes;

use crate::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use crate::proto::mvccpb::KeyValue;

/// An upper bound for the encoded size of a compare and a put, excluding their key and value.
const REPAIR_OVERHEAD_BYTES: usize = 64;

/// The cluster whose keys are reset.
pub(crate) trait UndoTarget {
    type Error;

    /// Runs a transaction and returns whether its conditions were true. It has one compare for each
    /// operation, in the same order.
    async fn txn(&mut self, request: TxnRequest) -> Result<bool, Self::Error>;

    /// Called once for each repair, as soon as its outcome is known.
    fn report(&mut self, _key: &[u8], _outcome: RepairOutcome) {}
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RepairOutcome {
    Put,
    Deleted,
    /// Skipped, because the key has a lease or had one.
    Leased,
    /// Skipped, because another client has changed the key since the caller read it.
    ChangedMeanwhile,
    /// Skipped, because the key was created later, and the user has not asked for deletions.
    CreatedLater,
}

/// The number of repairs with each [`RepairOutcome`].
#[derive(Debug, Default)]
pub(crate) struct UndoTotals {
    pub(crate) put: u64,
    pub(crate) deleted: u64,
    pub(crate) leased: u64,
    pub(crate) changed_meanwhile: u64,
    pub(crate) created_later: u64,
}

/// The change that resets one key.
pub(crate) struct Repair {
    pub(crate) key: Bytes,
    /// The old value and lease, or `None` if the key did not exist.
    pub(crate) old: Option<(Bytes, i64)>,
    /// The mod revision of the version to replace, or 0 if the key has been deleted.
    pub(crate) mod_revision: i64,
    /// Set if the key must stay as it is, with the reason.
    pub(crate) skip: Option<RepairOutcome>,
}

impl Repair {
    /// Returns `None` if both states of the key have the same value and lease.
    pub(crate) fn between(old: Option<&KeyValue>, new: Option<&KeyValue>) -> Option<Repair> {
        let mut repair = Repair::unguarded(old, new)?;
        if old.into_iter().chain(new).any(|kv| kv.lease != 0) {
            repair.skip = Some(RepairOutcome::Leased);
        }
        Some(repair)
    }

    /// Like [`Repair::between`], but also resets leased keys. `stele reset` needs that,
    /// because it gives a test the whole earlier state, with its leases.
    pub(crate) fn unguarded(old: Option<&KeyValue>, new: Option<&KeyValue>) -> Option<Repair> {
        let content = |kv: &KeyValue| (kv.value.clone(), kv.lease);
        let repair = Repair {
            key: old.or(new)?.key.clone(),
            old: old.map(content),
            mod_revision: new.map_or(0, |kv| kv.mod_revision),
            skip: None,
        };
        (repair.old != new.map(content)).then_some(repair)
    }

    fn request_bytes(&self) -> usize {
        let value_bytes = self.old.as_ref().map_or(0, |(value, _)| value.len());
        2 * self.key.len() + value_bytes + REPAIR_OVERHEAD_BYTES
    }

    fn compare(&self) -> Compare {
        Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            key: self.key.clone(),
            target_union: Some(TargetUnion::ModRevision(self.mod_revision)),
            ..Compare::default()
        }
    }

    fn operation(&self) -> RequestOp {
        let key = self.key.clone();
        let request = Some(match self.old.clone() {
            Some((value, lease)) => Op::RequestPut(PutRequest {
                key,
                value,
                lease,
                ..PutRequest::default()
            }),
            None => Op::RequestDeleteRange(DeleteRangeRequest {
                key,
                ..DeleteRangeRequest::default()
            }),
        });
        RequestOp { request }
    }
}

/// Collects repairs and applies them in batches.
pub(crate) struct Undo<T> {
    target: T,
    max_txn_ops: usize,
    /// The size limit of a transaction. A repair that exceeds it gets a transaction of its own.
    max_txn_bytes: usize,
    batch: Vec<Repair>,
    totals: UndoTotals,
}

impl<T: UndoTarget> Undo<T> {
    pub(crate) fn new(target: T, max_txn_ops: usize, max_txn_bytes: usize) -> Undo<T> {
        Undo {
            target,
            max_txn_ops,
            max_txn_bytes,
            batch: Vec::new(),
            totals: UndoTotals::default(),
        }
    }

    pub(crate) async fn push(&mut self, repair: Repair) -> Result<(), T::Error> {
        if let Some(reason) = repair.skip {
            self.count(&repair.key, reason);
            return Ok(());
        }
        let bytes: usize = self.batch.iter().map(Repair::request_bytes).sum();
        if bytes + repair.request_bytes() > self.max_txn_bytes {
            self.flush().await?;
        }
        self.batch.push(repair);
        if self.batch.len() >= self.max_txn_ops {
            self.flush().await?;
        }
        Ok(())
    }

    pub(crate) async fn finish(mut self) -> Result<UndoTotals, T::Error> {
        self.flush().await?;
        Ok(self.totals)
    }

    /// Applies the batch in one transaction. After a conflict, retries each key separately.
    async fn flush(&mut self) -> Result<(), T::Error> {
        let batch = std::mem::take(&mut self.batch);
        let is_batch_done = batch.len() > 1 && self.apply(&batch).await?;
        for repair in &batch {
            let is_done = is_batch_done || self.apply(std::slice::from_ref(repair)).await?;
            let outcome = match (is_done, &repair.old) {
                (true, Some(_)) => RepairOutcome::Put,
                (true, None) => RepairOutcome::Deleted,
                (false, _) => RepairOutcome::ChangedMeanwhile,
            };
            self.count(&repair.key, outcome);
        }
        Ok(())
    }

    async fn apply(&mut self, repairs: &[Repair]) -> Result<bool, T::Error> {
        let request = TxnRequest {
            compare: repairs.iter().map(Repair::compare).collect(),
            success: repairs.iter().map(Repair::operation).collect(),
            failure: Vec::new(),
        };
        self.target.txn(request).await
    }

    fn count(&mut self, key: &[u8], outcome: RepairOutcome) {
        match outcome {
            RepairOutcome::Put => self.totals.put += 1,
            RepairOutcome::Deleted => self.totals.deleted += 1,
            RepairOutcome::Leased => self.totals.leased += 1,
            RepairOutcome::ChangedMeanwhile => self.totals.changed_meanwhile += 1,
            RepairOutcome::CreatedLater => self.totals.created_later += 1,
        }
        self.target.report(key, outcome);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records the number of operations in each transaction.
    impl UndoTarget for &mut Vec<usize> {
        type Error = ();

        async fn txn(&mut self, request: TxnRequest) -> Result<bool, ()> {
            self.push(request.success.len());
            Ok(true)
        }
    }

    #[tokio::test]
    async fn a_large_value_gets_a_transaction_of_its_own() {
        let mut transactions = Vec::new();
        let mut undo = Undo::new(&mut transactions, 3, 1000);
        for value_bytes in [300, 300, 2000, 1, 1, 1, 1] {
            let repair = Repair {
                key: "key".into(),
                old: Some((vec![0; value_bytes].into(), 0)),
                mod_revision: 0,
                skip: None,
            };
            undo.push(repair).await.unwrap();
        }
        assert_eq!(undo.finish().await.unwrap().put, 7);
        assert_eq!(transactions, [2, 1, 3, 1]);
    }
}
