//! `lose-lease`: a client stalls, so its call and its keep-alives wait until its lease has expired.
//!
//! The lease ends by its TTL, so a client that watches its own clock is not deceived.

use std::any::Any;
use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::api::rpc::access::{Caller, match_type};
use crate::api::rpc::services::LeaseService;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::{etcdserverpb as pb, v3electionpb as election, v3lockpb as lock};
use crate::state::mvcc::KeyRange;

/// Every call looks through these. A test holds a few locks at a time.
const MAX_HOLDERS: usize = 64;

/// The default of Go's sessions. No test waits for a longer lease to expire.
pub(crate) const MAX_LOST_TTL_SECONDS: i64 = 60;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A successful call gives these keys this lease, or takes theirs away if it is 0.
pub(super) struct LeaseUse {
    key: Bytes,
    end: Bytes,
    lease: i64,
}

impl LeaseUse {
    pub(super) fn all_in(request: &dyn Any) -> Vec<LeaseUse> {
        let one = |key: &Bytes, lease| LeaseUse {
            key: key.clone(),
            end: Bytes::new(),
            lease,
        };
        let contender = |name: &Bytes, lease| {
            let key = [name, format!("/{lease:x}").as_bytes()].concat();
            one(&key.into(), lease)
        };
        let mut uses = Vec::new();
        match_type! {
            request;
            pb::PutRequest(put) => if !put.ignore_lease {
                uses.push(one(&put.key, put.lease));
            };
            pb::DeleteRangeRequest(delete) => uses.push(LeaseUse {
                key: delete.key.clone(),
                end: delete.range_end.clone(),
                lease: 0,
            });
            pb::TxnRequest(txn) => for op in &txn.success {
                match &op.request {
                    Some(Op::RequestPut(put)) => uses.extend(LeaseUse::all_in(put)),
                    Some(Op::RequestDeleteRange(delete)) => uses.extend(LeaseUse::all_in(delete)),
                    _ => {}
                }
            };
            lock::LockRequest(lock) => uses.push(contender(&lock.name, lock.lease));
            lock::UnlockRequest(unlock) => uses.push(one(&unlock.key, 0));
            election::CampaignRequest(call) => uses.push(contender(&call.name, call.lease));
            election::ResignRequest(call) => if let Some(own) = &call.leader {
                uses.push(one(&own.key, 0));
            };
        }
        uses
    }
}

struct LeaseHolder {
    key: Bytes,
    lease: i64,
    client: String,
}

pub(super) struct LeaseHolders {
    service: Arc<LeaseService>,
    /// The oldest first.
    holders: Mutex<VecDeque<LeaseHolder>>,
    /// The leases whose renewals are held back until they expire.
    withheld: Mutex<BTreeSet<i64>>,
}

impl LeaseHolders {
    pub(super) fn new(service: Arc<LeaseService>) -> LeaseHolders {
        LeaseHolders {
            service,
            holders: Mutex::default(),
            withheld: Mutex::default(),
        }
    }

    /// Records that a successful call has attached keys to a lease, or detached them.
    pub(super) fn record(&self, caller: &Caller, lease_use: &LeaseUse) {
        let LeaseUse { key, end, lease } = lease_use;
        let mut holders = self.holders.lock();
        holders.retain(|holder| {
            holder.lease == *lease || !KeyRange::new(key, end).contains(&holder.key)
        });
        if *lease != 0 && !holders.iter().any(|holder| holder.key == key) {
            holders.push_back(LeaseHolder {
                key: key.clone(),
                lease: *lease,
                client: caller.address(),
            });
        }
        if holders.len() > MAX_HOLDERS {
            holders.pop_front();
        }
    }

    /// The lease on which a call most likely relies: one from its connection, whose key shares the most
    /// path segments with `key`. Of several, the oldest holds the lock.
    pub(super) fn relied_on(&self, caller: &Caller, key: &[u8]) -> Option<i64> {
        let mut holders = self.holders.lock();
        let client = caller.address();
        holders.retain(|holder| {
            self.ttl_of(holder.lease)
                .is_some_and(|ttl| ttl <= MAX_LOST_TTL_SECONDS)
        });
        let distance = |holder: &&LeaseHolder| {
            let shared = holder
                .key
                .iter()
                .zip(key)
                .take_while(|(left, right)| left == right);
            let shared_segments = shared.filter(|(byte, _)| **byte == b'/').count();
            let is_same_connection = holder.client == client;
            Reverse((is_same_connection, shared_segments))
        };
        holders
            .iter()
            .min_by_key(distance)
            .map(|holder| holder.lease)
    }

    /// Returns the lease's oldest known key, unless its TTL is too long for `lose-lease`.
    pub(super) fn key_of(&self, lease: i64) -> Option<Bytes> {
        if self.ttl_of(lease)? > MAX_LOST_TTL_SECONDS {
            return None;
        }
        let holders = self.holders.lock();
        let holder = holders.iter().find(|holder| holder.lease == lease)?;
        Some(holder.key.clone())
    }

    pub(super) fn withhold_renewals(&self, lease: i64) {
        let mut withheld = self.withheld.lock();
        withheld.retain(|id| self.ttl_of(*id).is_some());
        withheld.insert(lease);
    }

    pub(super) fn resume_renewals(&self) {
        self.withheld.lock().clear();
    }

    /// If the lease's renewals are withheld, waits until it has ended or the rules are cleared.
    pub(super) async fn wait_while_withheld(&self, lease: i64) {
        while self.withheld.lock().contains(&lease) {
            if self.ttl_of(lease).is_none() {
                self.withheld.lock().remove(&lease);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn ttl_of(&self, lease: i64) -> Option<i64> {
        self.service.lessor.granted_ttl(lease)
    }
}
