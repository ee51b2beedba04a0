//! Records the writes and compares that this member serves, after they have been applied.
//!
//! A transaction with compares counts once, as succeeded or failed, like its `succeeded` field.
//! The compares of nested transactions do not count, but their writes do.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::cause::FailedCompare;
use super::sketch::Sketch;
use crate::api::rpc::access::{Authorizer, Caller};
use crate::api::rpc::responses::run_blocking;
use crate::logging::timestamp;
use crate::metrics;
use crate::proto::contention::Conflict;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::response_op::Response as OpResponse;
use crate::proto::etcdserverpb::{Compare, DeleteRangeRequest, TxnRequest, TxnResponse};
use crate::state::mvcc::Store;

/// Enough conflicts to fill a table. The audit log has all of them.
const KEPT_CONFLICTS: usize = 100;

/// User names have no limit of their own.
const KEPT_USER_CHARS: usize = 128;

/// The serving thread reads the keys of this many compares itself, if it need not go back more than
/// this many revisions. Each revision may cost a few microseconds.
const QUICK_COMPARES: usize = 4;
const QUICK_REVISIONS: i64 = 200;

pub(crate) struct ContentionRecorder {
    store: Store,
    started: Instant,
    pub(super) writes: Sketch,
    pub(super) bytes: Sketch,
    pub(super) failed_compares: Sketch,
    /// The newest comes first.
    pub(super) conflicts: Mutex<VecDeque<Conflict>>,
}

impl ContentionRecorder {
    pub(crate) fn new(store: Store) -> ContentionRecorder {
        ContentionRecorder {
            store,
            started: Instant::now(),
            writes: Sketch::new(rand::random()),
            bytes: Sketch::new(rand::random()),
            failed_compares: Sketch::new(rand::random()),
            conflicts: Mutex::default(),
        }
    }

    /// The time as the sketches count it.
    pub(super) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    pub(crate) fn write(&self, key: &[u8], value_bytes: usize) {
        let now = self.now();
        self.writes.add(key, 1, now);
        self.bytes.add(key, (key.len() + value_bytes) as u64, now);
    }

    /// The deletion of a range counts for no key, because the reply does not name the keys.
    pub(crate) fn deletion(&self, request: &DeleteRangeRequest, deleted: i64) {
        if deleted > 0 && request.range_end.is_empty() {
            self.write(&request.key, 0);
        }
    }

    /// Records the writes of the branch that ran. Returns whether they made a new revision.
    pub(crate) fn branch(&self, request: &TxnRequest, reply: &TxnResponse) -> bool {
        let ops = match reply.succeeded {
            true => &request.success,
            false => &request.failure,
        };
        let mut has_written = false;
        for (op, response) in ops.iter().zip(&reply.responses) {
            has_written |= match (&op.request, &response.response) {
                (Some(Op::RequestPut(put)), _) => {
                    self.write(&put.key, put.value.len());
                    true
                }
                (Some(Op::RequestDeleteRange(op)), Some(OpResponse::ResponseDeleteRange(done))) => {
                    self.deletion(op, done.deleted);
                    done.deleted > 0
                }
                (Some(Op::RequestTxn(nested)), Some(OpResponse::ResponseTxn(reply))) => {
                    self.branch(nested, reply)
                }
                _ => false,
            };
        }
        has_written
    }

    /// Records the writes and the compares of a transaction.
    pub(crate) async fn txn(
        &self,
        authorizer: &Authorizer,
        caller: &Caller,
        request: TxnRequest,
        reply: &TxnResponse,
    ) {
        let has_written = self.branch(&request, reply);
        if request.compare.is_empty() {
            return;
        }
        if reply.succeeded {
            metrics::STELE_COMPARES_SUCCEEDED_TOTAL.inc();
            return;
        }
        metrics::STELE_COMPARES_FAILED_TOTAL.inc();
        let revision = reply.header.map_or(0, |header| header.revision) - i64::from(has_written);
        let Some(failed) = self.find_failed(request.compare, revision).await else {
            return;
        };
        self.failed_compares.add(&failed.compare.key, 1, self.now());
        let user = authorizer.name(caller).unwrap_or_default();
        let conflict = Conflict {
            time: timestamp(),
            revision,
            user: user.chars().take(KEPT_USER_CHARS).collect(),
            remote: caller.remote().map(|it| it.to_string()).unwrap_or_default(),
            ..failed.describe()
        };
        let mut conflicts = self.conflicts.lock();
        conflicts.truncate(KEPT_CONFLICTS - 1);
        conflicts.push_front(conflict);
    }

    /// Returns `None` if the server is stopping.
    async fn find_failed(&self, compares: Vec<Compare>, revision: i64) -> Option<FailedCompare> {
        if compares.len() <= QUICK_COMPARES && self.store.revision() - revision <= QUICK_REVISIONS {
            return FailedCompare::find(&self.store, &compares, revision);
        }
        let store = self.store.clone();
        let find = move || Ok(FailedCompare::find(&store, &compares, revision));
        Box::pin(run_blocking(find)).await.ok()?
    }
}
