//! The Lease service. Grants and revocations go through the log. Only the leader knows
//! renewals and remaining times ([`time`]).
//!
//! Instead of tonic's `impl Lease for ...`, the table in `src/proto/methods.rs` names each method's
//! function, and `src/api/rpc/api.rs` dispatches the calls.

pub(crate) mod ids;
pub(crate) mod keep_alive;
pub(crate) mod renewal;
pub(crate) mod requests;
pub(crate) mod time;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join};
use futures_util::stream::{BoxStream, StreamExt as _};
use tokio::sync::{Semaphore, mpsc};
use tonic::{Result, Status};

use crate::api::rpc::access::{Authorizer, Call, Caller, Principal, Right};
use crate::api::rpc::grpc::Pipe;
use crate::api::rpc::header::HeaderSource;
use crate::api::rpc::quota;
use crate::api::rpc::responses::{ListResponse, MemoryBudget, run_blocking, run_with_permit};
use crate::api::rpc::status::log_storage_error;
use crate::api::rpc::timing::RequestKind;
use crate::cluster::consensus::Consensus;
use crate::cluster::space::{NoSpace, StoreLimit};
use crate::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, ResponseHeader,
};
use crate::state::auth::Access;
use crate::state::lease::{Lessor, table};
use crate::state::machine::CommandError;
use crate::state::storage::Engine;
use ids::LeaseIds;
use keep_alive::{MAX_BATCHES, renew_in_order};
use time::LeaseTimes;

/// A response to a keep-alive gets this old only if it waits for a revocation or a slow leader.
const MAX_RESPONSE_AGE: Duration = Duration::from_secs(1);

pub(crate) struct LeaseService {
    pub(crate) consensus: Consensus,
    pub(crate) engine: Arc<Engine>,
    pub(crate) lessor: Arc<Lessor>,
    pub(crate) times: Arc<LeaseTimes>,
    pub(crate) ids: LeaseIds,
    pub(crate) header: HeaderSource,
    pub(crate) limit: Arc<StoreLimit>,
    pub(crate) authorizer: Arc<Authorizer>,
    pub(crate) memory: Arc<MemoryBudget>,
    /// Limits concurrent `LeaseLeases` calls, which read all leases. Renewals are not limited.
    pub(crate) list_permits: Arc<Semaphore>,
}

/// The outcome of a batch of keep-alives.
struct Renewed {
    began: Instant,
    header: Option<ResponseHeader>,
    ids: Vec<i64>,
    ttls: Vec<i64>,
    /// Why the caller may not renew the lease that came after `ids`.
    refusal: Option<Status>,
}

impl LeaseService {
    pub(crate) async fn lease_grant(
        &self,
        call: Call<LeaseGrantRequest>,
    ) -> Result<LeaseGrantResponse> {
        let (caller, mut request) = (call.caller, call.message);
        let permitted = self.authorizer.require(Right::User, &caller).await;
        // A grant that would be refused anyway raises no alarm. The quota's error still comes first
        // (GEN-24).
        if permitted.is_ok() && request.ttl <= table::MAX_TTL_SECONDS {
            self.limit.admit(quota::LEASE_BYTES).await?;
        } else if !self.limit.has_room(quota::LEASE_BYTES).await {
            return Err(NoSpace.into());
        }
        permitted?;
        request.ttl = request.ttl.max(self.lessor.min_ttl_seconds());
        let kind = RequestKind::LeaseGrant;
        let needs_id = request.id == 0;
        let mut reply = loop {
            if needs_id {
                request.id = self.ids.next();
            }
            match self.authorizer.propose(&caller, kind, request).await {
                // Another member or a client has chosen the same id.
                Err(refusal)
                    if needs_id && refusal.rejection() == Some(&CommandError::LeaseExists) => {}
                outcome => break outcome?,
            }
        };
        self.header.fill(&mut reply.header);
        Ok(reply)
    }

    pub(crate) async fn lease_revoke(
        &self,
        call: Call<LeaseRevokeRequest>,
    ) -> Result<LeaseRevokeResponse> {
        let Call { caller, message } = call;
        let kind = RequestKind::LeaseRevoke;
        let mut reply = self.authorizer.propose(&caller, kind, message).await?;
        self.header.fill(&mut reply.header);
        Ok(reply)
    }

    /// Responds to the requests in order. The stream ends after the client's last request (LEA-17,
    /// LEA-21), or with the first error (AUT-43).
    async fn keep_alive(
        &self,
        caller: &Caller,
        ids: BoxStream<'_, Result<i64>>,
        pipe: &Pipe,
    ) -> Result<()> {
        let mut batches = renew_in_order(ids, |ids| self.renew(caller, ids)).boxed();
        // The queue lets renewals go on while a slow client does not read its responses.
        let (finished, mut unsent) = mpsc::channel(MAX_BATCHES);
        let renewing = async move {
            while let Some(batch) = batches.next().await
                && finished.send(batch).await.is_ok()
            {}
            Ok(())
        };
        let responding = async {
            let mut due = Vec::new();
            while unsent.recv_many(&mut due, MAX_BATCHES).await > 0 {
                let refreshing = due.drain(..).map(|batch| self.refresh(batch));
                for batch in join_all(refreshing).await {
                    batch?.respond(pipe).await?;
                }
            }
            Ok(())
        };
        try_join(renewing, responding).await.map(drop)
    }

    /// Renews the leases up to the first one that the caller may not renew.
    async fn renew(&self, caller: &Caller, mut ids: Vec<i64>) -> Result<Box<Renewed>> {
        // The header shows the revision before the renewal (LEA-20).
        let (began, header) = (Instant::now(), self.header.current());
        let mut refused = self.first_refusal(caller, &ids).await?;
        if refused.is_some() && Box::pin(self.authorizer.catch_up()).await {
            refused = self.first_refusal(caller, &ids).await?;
        }
        let refusal = refused.map(|(position, refusal)| {
            ids.truncate(position);
            refusal
        });
        let ttls = match ids.is_empty() {
            true => Vec::new(),
            false => self.times.renew(&ids).await?,
        };
        Ok(Box::new(Renewed {
            began,
            header,
            ids,
            ttls,
            refusal,
        }))
    }

    /// Renews a batch again if it has waited long. Clients count the TTL from the response.
    async fn refresh(&self, batch: Result<Box<Renewed>>) -> Result<Box<Renewed>> {
        let mut batch = batch?;
        if batch.began.elapsed() > MAX_RESPONSE_AGE && !batch.ids.is_empty() {
            batch.ttls = Box::pin(self.times.renew(&batch.ids)).await?;
        }
        Ok(batch)
    }

    /// The position of the first lease that the caller may not renew, and the reason. As in etcd,
    /// this member's own state decides, so that a renewal does not wait for the apply thread.
    async fn first_refusal(&self, caller: &Caller, ids: &[i64]) -> Result<Option<(usize, Status)>> {
        let principal = self.authorizer.recognise(caller).await?;
        principal.require(Right::User)?;
        if principal.is_unrestricted() {
            return Ok(None);
        }
        let times = self.times.clone();
        let ids = ids.to_vec();
        run_blocking(move || {
            let check = |id| check_keys(&times, &principal, Access::Write, &[id]).err();
            let mut ids = ids.into_iter().enumerate();
            Ok(ids.find_map(|(position, id)| Some((position, check(id)?))))
        })
        .await
    }

    pub(crate) async fn lease_time_to_live(
        &self,
        call: Call<LeaseTimeToLiveRequest>,
    ) -> Result<ListResponse<LeaseTimeToLiveResponse>> {
        let Call { caller, message } = call;
        let principal = match message.keys {
            true => Some(self.check_readable(&caller, message.id).await?),
            false => None,
        };
        let ask = || async {
            let mut response = self.times.time_to_live(message).await?;
            self.header.fill(&mut response.header);
            ListResponse::measure(response).await
        };
        let answer = self.memory.hold_or_repeat(ask).await;
        if let Some(principal) = principal {
            principal.confirm_unchanged()?;
        }
        Ok(answer?)
    }

    pub(crate) async fn lease_leases(
        self: &Arc<Self>,
        call: Call<LeaseLeasesRequest>,
    ) -> Result<ListResponse<LeaseLeasesResponse>> {
        let list = || async {
            let (service, principal) = (self.clone(), self.recognise(&call.caller).await?);
            run_with_permit(&self.list_permits, move || service.list(&principal)).await
        };
        Ok(self.memory.hold_or_repeat(list).await?)
    }

    fn list(&self, principal: &Principal) -> Result<ListResponse<LeaseLeasesResponse>> {
        // The lessor learns of a revocation after readers have seen the keys disappear.
        let mut revoked = BTreeSet::new();
        for id in self.consensus.changing_leases() {
            if !table::is_stored(&self.engine, id).map_err(log_storage_error)? {
                revoked.insert(id);
            }
        }
        let mut ids = self.lessor.list();
        ids.retain(|id| !revoked.contains(id));
        if !principal.is_unrestricted() {
            check_keys(&self.times, principal, Access::Read, &ids)?;
        }
        Ok(ListResponse::new(LeaseLeasesResponse {
            header: self.header.current(),
            leases: ids.into_iter().map(|id| LeaseStatus { id }).collect(),
        }))
    }

    /// Requires read access to every key attached to a lease.
    async fn check_readable(&self, caller: &Caller, id: i64) -> Result<Principal> {
        let principal = self.recognise(caller).await?;
        if principal.is_unrestricted() {
            return Ok(principal);
        }
        let times = self.times.clone();
        let check = move || check_keys(&times, &principal, Access::Read, &[id]).map(|()| principal);
        run_blocking(check).await
    }

    /// Requires a login. If the user's key permissions must be checked, first waits as a
    /// linearizable read does. A key may just have been attached to the lease through another
    /// member.
    async fn recognise(&self, caller: &Caller) -> Result<Principal> {
        let principal = self.authorizer.recognise(caller).await?;
        principal.require(Right::User)?;
        if principal.is_unrestricted() {
            return Ok(principal);
        }
        self.consensus.read_barrier().await?;
        if self.authorizer.has_changed_since(&principal) {
            return Ok(self.authorizer.recognise(caller).await?);
        }
        Ok(principal)
    }
}

impl Renewed {
    async fn respond(self, pipe: &Pipe) -> Result<()> {
        let header = self.header;
        for (id, ttl) in self.ids.into_iter().zip(self.ttls) {
            pipe.send(&LeaseKeepAliveResponse { header, id, ttl })
                .await?;
        }
        self.refusal.map_or(Ok(()), Err)
    }
}

/// Requires access to every key attached to these leases (AUT-41, AUT-42).
fn check_keys(
    times: &LeaseTimes,
    principal: &Principal,
    access: Access,
    leases: &[i64],
) -> Result<()> {
    let attachments = times.published.attachments();
    for &id in leases {
        let seek = |from: &[u8]| {
            let next = table::next_committed_key(&times.engine, &attachments, id, from);
            next.map_err(log_storage_error)
        };
        principal.check(|check| check.key_set(access, seek))?;
    }
    Ok(principal.confirm_unchanged()?)
}
