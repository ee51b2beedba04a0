//! Records the writes and compares that this member serves, after they have been applied.
//!
//! A transaction with compares counts once, as succeeded or failed, like its `succeeded` field.
//! The compares of nested transactions do not count, but their writes do.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::cause::{describe, failed_key};
use super::sketch::Sketch;
use crate::api::rpc::access::{Authorizer, Caller};
use crate::logging::timestamp;
use crate::metrics;
use crate::proto::contention::Conflict;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::response_op::Response as OpResponse;
use crate::proto::etcdserverpb::{DeleteRangeRequest, TxnRequest, TxnResponse};
use crate::state::machine::txn::FailedCompare;

/// Enough conflicts to fill a table. The audit log has all of them.
const KEPT_CONFLICTS: usize = 100;

/// User names have no limit of their own.
const KEPT_USER_CHARS: usize = 128;

pub(crate) struct ContentionRecorder {
    started: Instant,
    pub(super) writes: Sketch,
    pub(super) bytes: Sketch,
    pub(super) failed_compares: Sketch,
    /// The newest comes first.
    pub(super) conflicts: Mutex<VecDeque<Conflict>>,
}

impl ContentionRecorder {
    pub(crate) fn new() -> ContentionRecorder {
        ContentionRecorder {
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

    /// Records the writes of the branch that ran.
    pub(crate) fn branch(&self, request: &TxnRequest, reply: &TxnResponse) {
        let ops = match reply.succeeded {
            true => &request.success,
            false => &request.failure,
        };
        for (op, response) in ops.iter().zip(&reply.responses) {
            match (&op.request, &response.response) {
                (Some(Op::RequestPut(put)), _) => self.write(&put.key, put.value.len()),
                (Some(Op::RequestDeleteRange(op)), Some(OpResponse::ResponseDeleteRange(done))) => {
                    self.deletion(op, done.deleted);
                }
                (Some(Op::RequestTxn(nested)), Some(OpResponse::ResponseTxn(reply))) => {
                    self.branch(nested, reply);
                }
                _ => {}
            }
        }
    }

    /// Records the compares of a transaction.
    pub(crate) fn compares(
        &self,
        authorizer: &Authorizer,
        caller: &Caller,
        request: &TxnRequest,
        failed: Option<&FailedCompare>,
    ) {
        let Some(failed) = failed else {
            if !request.compare.is_empty() {
                metrics::STELE_COMPARES_SUCCEEDED_TOTAL.inc();
            }
            return;
        };
        metrics::STELE_COMPARES_FAILED_TOTAL.inc();
        let compare = &request.compare[failed.index];
        self.failed_compares
            .add(failed_key(compare, failed), 1, self.now());
        let user = authorizer.name(caller).unwrap_or_default();
        let conflict = Conflict {
            time: timestamp(),
            user: user.chars().take(KEPT_USER_CHARS).collect(),
            remote: caller.remote().map(|it| it.to_string()).unwrap_or_default(),
            ..describe(compare, failed)
        };
        let mut conflicts = self.conflicts.lock();
        conflicts.truncate(KEPT_CONFLICTS - 1);
        conflicts.push_front(conflict);
    }
}
