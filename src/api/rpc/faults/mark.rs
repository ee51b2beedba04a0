//! Remembers all keys and leases, and puts them back with ordinary writes.
//!
//! The mark is a copy in memory, so it needs no history and survives compactions. A reset raises
//! the revision, and watchers get its events.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use prost::Message as _;
use tokio::sync::Mutex;
use tonic::Result;

use crate::api::rpc::access::{Call, Caller};
use crate::api::rpc::responses::run_blocking;
use crate::api::rpc::services::{KvService, LeaseService, LocalUndo};
use crate::api::rpc::status::{self, Refusal, log_storage_error};
use crate::api::undo::Repair;
use crate::proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, RangeRequest};
use crate::proto::faults::{MarkResponse, ResetResponse};
use crate::proto::mvccpb::KeyValue;
use crate::state::lease::table::LeaseTable;

/// A reset holds two copies of the keys in memory. Test data is far smaller.
const MAX_BYTES: u64 = 256 << 20;

/// This many leases are granted or revoked at once, so that they share log writes.
const CONCURRENT_LEASES: usize = 64;

pub(super) struct Marker {
    kv: Arc<KvService>,
    lease: Arc<LeaseService>,
    /// The lock also lets only one mark or reset run at a time.
    marked: Mutex<Option<KeysAndLeases>>,
}

struct KeysAndLeases {
    revision: i64,
    keys: BTreeMap<Bytes, KeyValue>,
    /// The granted TTL of each lease.
    leases: BTreeMap<i64, i64>,
}

impl Marker {
    pub(super) fn new(kv: Arc<KvService>, lease: Arc<LeaseService>) -> Marker {
        let marked = Mutex::new(None);
        Marker { kv, lease, marked }
    }

    pub(super) async fn mark(&self) -> Result<MarkResponse> {
        let mut marked = self.marked.lock().await;
        let marked = marked.insert(self.read().await?);
        Ok(MarkResponse {
            revision: marked.revision,
            keys: marked.keys.len() as u64,
            leases: marked.leases.len() as u64,
        })
    }

    /// Leases come first, because a marked key may need its lease back.
    pub(super) async fn reset(&self, caller: &Caller) -> Result<ResetResponse> {
        let marked = self.marked.lock().await;
        let marked = marked.as_ref().ok_or(status::NO_MARK)?;
        // Renew first, so that no marked lease expires during the reset or soon after it.
        let marked_ids: Vec<i64> = marked.leases.keys().copied().collect();
        for ids in marked_ids.chunks(CONCURRENT_LEASES) {
            self.lease.times.renew(ids).await?;
        }

        let mut current = self.read().await?;
        let extra = current.leases_not_in(marked);
        let missing = marked.leases_not_in(&current);
        let leases_revoked = extra.len() as u64;
        let leases_granted = missing.len() as u64;

        let revoke = |(id, _)| self.revoke(caller.clone(), id);
        stream::iter(extra)
            .map(Ok)
            .try_for_each_concurrent(CONCURRENT_LEASES, revoke)
            .await?;
        let grant = |(id, ttl)| self.grant(caller.clone(), id, ttl);
        stream::iter(missing)
            .map(Ok)
            .try_for_each_concurrent(CONCURRENT_LEASES, grant)
            .await?;
        if leases_revoked > 0 {
            // Revoking a lease has also deleted its keys.
            current = self.read().await?;
        }

        let kv = &*self.kv;
        let totals = LocalUndo { kv, caller }
            .run(marked.repairs(&current))
            .await?;
        let is_disturbed = totals.changed_meanwhile + totals.leased > 0;
        status::refuse_if(is_disturbed, status::RESET_DISTURBED)?;
        Ok(ResetResponse {
            keys_put: totals.put,
            keys_deleted: totals.deleted,
            leases_granted,
            leases_revoked,
        })
    }

    async fn read(&self) -> Result<KeysAndLeases> {
        self.kv.consensus.read_barrier().await?;
        let store = self.kv.reader.store.clone();
        status::refuse_if(store.key_value_bytes() > MAX_BYTES, status::MARK_TOO_LARGE)?;
        let engine = self.lease.engine.clone();
        run_blocking(move || {
            let all = RangeRequest {
                key: Bytes::from_static(b"\0"),
                range_end: Bytes::from_static(b"\0"),
                ..RangeRequest::default()
            };
            let found = store.range(&all).map_err(log_storage_error)?;
            let table = LeaseTable::open_without_keys(&*engine).map_err(log_storage_error)?;
            let leases: BTreeMap<_, _> = table
                .leases()
                .map(|lease| (lease.id, lease.ttl_seconds))
                .collect();
            let mut keys = BTreeMap::new();
            for record in found.kvs {
                let kv = KeyValue::decode(record).map_err(|_| status::RECORD_DAMAGED)?;
                // If a lease has ended between the two reads, its keys are deleted by now.
                if kv.lease == 0 || leases.contains_key(&kv.lease) {
                    keys.insert(kv.key.clone(), kv);
                }
            }
            let revision = found.revision;
            Ok(KeysAndLeases {
                revision,
                keys,
                leases,
            })
        })
        .await
    }

    async fn grant(&self, caller: Caller, id: i64, ttl: i64) -> Result<()> {
        let message = LeaseGrantRequest { id, ttl };
        self.lease
            .lease_grant(Call { caller, message })
            .await
            .map(drop)
    }

    /// A lease that has just expired needs no revocation.
    async fn revoke(&self, caller: Caller, id: i64) -> Result<()> {
        let message = LeaseRevokeRequest { id };
        match self.lease.lease_revoke(Call { caller, message }).await {
            Err(error) if Refusal::behind(&error) != Some(status::LEASE_NOT_FOUND) => Err(error),
            _ => Ok(()),
        }
    }
}

impl KeysAndLeases {
    /// The leases that `other` lacks, or has with another TTL.
    fn leases_not_in(&self, other: &KeysAndLeases) -> Vec<(i64, i64)> {
        let leases = self.leases.iter().map(|(id, ttl)| (*id, *ttl));
        leases
            .filter(|(id, ttl)| other.leases.get(id) != Some(ttl))
            .collect()
    }

    /// The changes that turn the keys of `current` into these. Deletions come first, to make room under
    /// the quotas of prefixes.
    fn repairs(&self, current: &KeysAndLeases) -> Vec<Repair> {
        let new = current
            .keys
            .values()
            .filter(|kv| !self.keys.contains_key(&kv.key));
        let deletions = new.filter_map(|kv| Repair::unguarded(None, Some(kv)));
        let puts = self
            .keys
            .values()
            .filter_map(|kv| Repair::unguarded(Some(kv), current.keys.get(&kv.key)));
        deletions.chain(puts).collect()
    }
}
