//! Lists leases, and the locks and elections that are built on them.
//!
//! Locks and elections are not registered anywhere, so they are recognised by their keys. Such a
//! key ends with a slash and the id of the lease that it is attached to.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use futures_util::future::try_join_all;
use tonic::Result;

use super::{ConsoleService, PAGE_BYTES, PAGE_ITEMS};
use crate::api::rpc::access::{Call, Principal, Right, contender_range};
use crate::api::rpc::responses::{run_with_permit, stop_if};
use crate::api::rpc::services::contenders;
use crate::api::rpc::status::log_storage_error;
use crate::proto::console::{LeasesRequest, LeasesResponse, LocksRequest, LocksResponse};
use crate::proto::etcdserverpb::{
    LeaseLeasesRequest, LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use crate::state::auth::Access;
use crate::state::lease::table;
use crate::state::storage::Engine;

/// Enough keys to show what a lease is for.
const KEYS_PER_LEASE: usize = 3;

/// The search for locks gives up after this many leased keys, which take about 0.3 s to read.
const MAX_SEARCHED_KEYS: usize = 1_000_000;

impl ConsoleService {
    pub(crate) async fn leases(&self, call: Call<LeasesRequest>) -> Result<LeasesResponse> {
        let (caller, start) = (call.caller, call.message.start);
        let principal = self.require(Right::User, &caller).await?;
        let message = LeaseLeasesRequest {};
        let all = self.lease.lease_leases(Call { caller, message }).await?;
        let engine = self.lease.engine.clone();
        let list = move || lease_page(&engine, &principal, &all.message.leases, start);
        let mut page = run_with_permit(&self.permits, list).await?;
        try_join_all(page.leases.iter_mut().map(|lease| self.add_times(lease))).await?;
        Ok(page)
    }

    pub(crate) async fn locks(&self, call: Call<LocksRequest>) -> Result<LocksResponse> {
        self.kv.consensus.read_barrier().await?;
        let principal = self.require(Right::User, &call.caller).await?;
        let engine = self.lease.engine.clone();
        run_with_permit(&self.permits, move || find_locks(&engine, &principal)).await
    }

    async fn add_times(&self, lease: &mut LeaseTimeToLiveResponse) -> Result<()> {
        let id = lease.id;
        let request = LeaseTimeToLiveRequest { id, keys: false };
        let times = self.lease.times.time_to_live(request).await?;
        (lease.ttl, lease.granted_ttl) = (times.ttl, times.granted_ttl);
        Ok(())
    }
}

/// Returns a page of leases, each with its first few keys. The TTLs are not filled in.
fn lease_page(
    engine: &Engine,
    principal: &Principal,
    all: &[LeaseStatus],
    start: u64,
) -> Result<LeasesResponse> {
    let ids = all.iter().map(|lease| lease.id.cast_unsigned());
    let mut ids: Vec<u64> = ids.filter(|&id| id >= start).collect();
    ids.sort_unstable();
    let (mut page, mut page_bytes) = (LeasesResponse::default(), 0);
    page.total = all.len() as u64;
    for id in ids {
        if page.leases.len() == PAGE_ITEMS || page_bytes > PAGE_BYTES {
            page.next = id;
            break;
        }
        let (id, mut keys) = (id.cast_signed(), Vec::new());
        table::scan_attached(engine, Some(id), |_, key| {
            keys.push(Bytes::copy_from_slice(key));
            stop_if(keys.len() == KEYS_PER_LEASE)
        })
        .map_err(log_storage_error)?;
        for key in &keys {
            // Check again: this key may have been attached after LeaseLeases checked permissions.
            principal.check(|check| check.keys(Access::Read, key, b""))?;
            page_bytes += key.len();
        }
        page.leases.push(LeaseTimeToLiveResponse {
            id,
            keys,
            ..LeaseTimeToLiveResponse::default()
        });
    }
    principal.confirm()?;
    Ok(page)
}

fn find_locks(engine: &Engine, principal: &Principal) -> Result<LocksResponse> {
    let (mut names, mut page_bytes, mut searched) = (BTreeSet::new(), 0, 0);
    let mut is_incomplete = false;
    table::scan_attached(engine, None, |lease, key| {
        is_incomplete =
            names.len() == PAGE_ITEMS || page_bytes > PAGE_BYTES || searched == MAX_SEARCHED_KEYS;
        if is_incomplete {
            return ControlFlow::Break(());
        }
        searched += 1;
        if let Some([name @ .., b'/']) = key.strip_suffix(contenders::hex(lease).as_bytes()) {
            let name = Bytes::copy_from_slice(name);
            let (start, end) = contender_range(&name);
            let access = principal.check(|check| check.keys(Access::Read, &start, &end));
            if access.is_ok() && names.insert(name) {
                page_bytes += key.len();
            }
        }
        ControlFlow::Continue(())
    })
    .map_err(log_storage_error)?;
    principal.confirm()?;
    Ok(LocksResponse {
        names: names.into_iter().collect(),
        is_incomplete,
    })
}
