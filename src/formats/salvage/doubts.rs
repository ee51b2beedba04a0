//! Finds the keys that a replay may have left with other values than the member had.
//!
//! A replay is exact until an entry depends on lost data. That entry may have another outcome, and
//! all later revisions may then be shifted. From there on, only a plain put has a certain result.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::proto::etcdserverpb::compare::CompareTarget;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest};
use crate::state::machine::{Body, Command};
use crate::state::mvcc::{KeyRange, StoreLosses};

/// The `key` and `range_end` of a request.
type Keys = (Bytes, Bytes);

#[derive(Default)]
pub(super) struct Doubts {
    /// Whether something is lost on which any entry can depend, such as a lease or a permission.
    pub(super) affects_all: bool,
    /// The first entry that depends on lost data.
    pub(super) first_entry: Option<u64>,
    /// The keys that such an entry, or one that was not applied, may have written.
    pub(super) keys: BTreeSet<Keys>,
}

impl Doubts {
    pub(super) fn skipped(&mut self, command: &Command) {
        self.keys.extend(Footprint::of(command).written);
    }

    pub(super) fn applied(
        &mut self,
        index: u64,
        command: &Command,
        is_accepted: bool,
        has_quotas: bool,
        lost: &mut StoreLosses,
    ) {
        // A quota counts the sizes of other keys.
        self.affects_all |= (has_quotas || matches!(command.body, Some(Body::QuotaSet(_))))
            && !(lost.key_holes.is_empty() && lost.valueless.is_empty());
        let footprint = Footprint::of(command);
        if self.first_entry.is_none() && (self.affects_all || footprint.needs(lost)) {
            self.first_entry = Some(index);
        }
        match &command.body {
            Some(Body::Put(put))
                if is_accepted && footprint.read.is_empty() && !self.affects_all =>
            {
                lost.outdated.remove(&put.key);
                self.keys.remove(&(put.key.clone(), Bytes::new()));
            }
            _ if self.first_entry.is_some() => self.keys.extend(footprint.written),
            _ => {}
        }
    }
}

/// What a command may read and write, in any of its branches.
#[derive(Default)]
struct Footprint {
    /// Each range on which the outcome depends, and whether its values matter.
    read: Vec<(Keys, bool)>,
    /// A read of a lost revision fails the whole transaction.
    revisions: Vec<i64>,
    written: Vec<Keys>,
}

impl Footprint {
    fn of(command: &Command) -> Footprint {
        let mut footprint = Footprint::default();
        match &command.body {
            Some(Body::Put(request)) => footprint.put(request),
            Some(Body::DeleteRange(request)) => footprint.delete(request),
            Some(Body::Txn(request)) => footprint.txn(request),
            // Any key may be attached to the lease.
            Some(Body::LeaseRevoke(_) | Body::LeaseExpiry(_)) => {
                footprint.read.push((("\0".into(), "\0".into()), false));
            }
            _ => {}
        }
        footprint
    }

    fn put(&mut self, request: &PutRequest) {
        let keys = (request.key.clone(), Bytes::new());
        if request.ignore_value || request.ignore_lease {
            self.read.push((keys.clone(), false));
        }
        self.written.push(keys);
    }

    fn delete(&mut self, request: &DeleteRangeRequest) {
        let keys = (request.key.clone(), request.range_end.clone());
        self.read.push((keys.clone(), false));
        self.written.push(keys);
    }

    fn txn(&mut self, request: &TxnRequest) {
        for compare in &request.compare {
            let keys = (compare.key.clone(), compare.range_end.clone());
            self.read
                .push((keys, compare.target == CompareTarget::Value as i32));
        }
        for op in request.success.iter().chain(&request.failure) {
            match &op.request {
                Some(Op::RequestPut(request)) => self.put(request),
                Some(Op::RequestDeleteRange(request)) => self.delete(request),
                Some(Op::RequestTxn(request)) => self.txn(request),
                Some(Op::RequestRange(request)) => self.revisions.push(request.revision),
                None => {}
            }
        }
    }

    fn needs(&self, lost: &StoreLosses) -> bool {
        let is_lost = |((key, range_end), needs_values): &(Keys, bool)| {
            let range = KeyRange::new(key, range_end);
            let (end, valueless) = (
                range.upper_bound(),
                lost.valueless.range(key.clone()..).next(),
            );
            lost.key_holes
                .iter()
                .any(|it| it.overlaps(key, end.as_deref()))
                || (*needs_values && valueless.is_some_and(|key| range.contains(key)))
        };
        self.read.iter().any(is_lost) || self.revisions.iter().any(|it| lost.history.contains(it))
    }
}
