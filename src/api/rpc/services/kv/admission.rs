//! The one way in for a write: [`KvService::admit`], and then [`KvService::propose`].
//!
//! Each step of the admission keeps one write from delaying or endangering the others. A write that
//! is too large or not permitted uses up nothing and raises no alarm. It gets its error later.

use prost::Message as _;
use tonic::{Result, Status};

use super::KvService;
use super::write_limiter::WriteCharges;
use crate::api::rpc::access::{Caller, Principal, WriteRefusal, guarded_read};
use crate::api::rpc::quota;
use crate::api::rpc::responses::{KvReader, run_with_permit};
use crate::api::rpc::status::{self, Refusal, log_storage_error};
use crate::api::rpc::timing::{CallStep, RequestKind};
use crate::cluster::consensus::{Consensus, ProposeError};
use crate::cluster::space::{Deleting, DeletionRefused, NoSpace, PacedWrite};
use crate::formats::entries::ClientTag;
use crate::limits::{Overload, refuse};
use crate::metrics;
use crate::proto::etcdserverpb::TxnRequest;
use crate::state::machine::command::Request;
use crate::state::machine::reply::CommandReport;
use crate::state::machine::{CommandError, prefetch, txn};
use crate::state::mvcc::QuotaError;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteSource {
    /// A client's put or deletion.
    Plain,
    /// Only these transactions take turns, and only their compares are counted.
    ClientTxn,
    /// The server, for a client's lock or election.
    ContenderTxn,
    /// The server, for an undo or an injected rival. No write rate applies, because a refusal would
    /// leave an undo half done.
    ServerTxn,
}

/// What a write has taken from the limits.
#[derive(Default)]
pub(super) struct AdmittedWrite {
    charged: WriteCharges,
    deleting: Option<Box<Deleting>>,
    paced: Option<PacedWrite>,
    /// Set for a swap that takes turns.
    client: Option<ClientTag>,
}

impl KvService {
    /// Checks a valid write against every limit. The rare steps are boxed, to keep its future small.
    pub(super) async fn admit(
        &self,
        caller: &Caller,
        write: &TxnRequest,
        source: WriteSource,
    ) -> Result<AdmittedWrite> {
        let (store, mut admitted) = (&self.reader.store, AdmittedWrite::default());
        // This comes first, so that a waiting swap holds nothing but its request's memory.
        if source == WriteSource::ClientTxn
            && let Some(turns) = self.consensus.turns()
            && let Some(swap) = turns.arrived(write, caller.remote().map(|remote| remote.ip()))
        {
            admitted.client = Some(swap.client);
            // A wait would tell a caller without permission that the key is contested.
            if let Some(wait) = swap.wait
                && matches!(Box::pin(self.writer(caller, write)).await, Ok(Some(_)))
            {
                Box::pin(wait.finish()).await;
                CallStep::WaitedForTurn.done();
            }
        }
        let cost = quota::txn_cost(write);
        if cost > 0
            && self.limit.paces_puts()
            && matches!(Box::pin(self.writer(caller, write)).await, Ok(Some(_)))
        {
            let paced = Box::pin(self.limit.pace(cost)).await;
            admitted.paced = Some(paced.ok_or_else(|| refuse(Overload::DiskSpace))?);
        }
        if !self.limit.has_room(cost).await {
            Box::pin(self.check_store_limit(caller, write, cost)).await?;
        }
        if self.limit.refuses_puts() && txn::has_put(write) {
            Box::pin(self.check_alarm(caller, write)).await?;
        }
        if txn::may_exceed_quota(store, write) {
            Box::pin(self.check_prefix_quotas(caller, write.clone())).await?;
        }
        if source != WriteSource::ServerTxn && store.has_write_rates() {
            admitted.charged = Box::pin(self.charge_rates(caller, write)).await?;
        }
        let deletes = quota::deletes(write);
        let has_range = deletes.iter().any(|delete| !delete.range_end.is_empty());
        if !deletes.is_empty() && self.limit.watches_deletions(has_range) {
            admitted.deleting = Box::pin(self.reserve_disk(caller, write)).await?;
        }
        // Otherwise all later writes would wait while the apply thread reads the old values.
        let keys = prefetch::uncached_keys(store, write);
        if !keys.is_empty() && matches!(Box::pin(self.writer(caller, write)).await, Ok(Some(_))) {
            let store = store.clone();
            let fetch = move || {
                prefetch::fetch(&store, &keys);
                Ok(())
            };
            Box::pin(run_with_permit(&self.reader.disk_permits, fetch)).await?;
        }
        Ok(admitted)
    }

    pub(super) async fn propose<R: Request>(
        &self,
        caller: &Caller,
        kind: RequestKind,
        write: R,
        admitted: AdmittedWrite,
    ) -> Result<(R::Reply, Option<Box<CommandReport>>)> {
        let proposal = self
            .authorizer
            .propose_reported(caller, admitted.client, kind, write);
        let outcome = proposal.await;
        if let Err(WriteRefusal::Proposal(error)) = &outcome {
            match error {
                ProposeError::NoLeader => self.write_limiter.refund(&admitted.charged),
                // The machine cannot count this, because every member would count the same request.
                ProposeError::Rejected(CommandError::Quota(_)) => {
                    metrics::STELE_QUOTA_REFUSALS_TOTAL.inc();
                }
                _ => {}
            }
        }
        Ok(outcome?)
    }

    /// A full store's error comes before that of validation (GEN-24).
    pub(super) async fn refuse_invalid(&self, refusal: Refusal, cost: u64) -> Status {
        match self.limit.has_room(cost).await {
            true => refusal.into(),
            false => NoSpace.into(),
        }
    }

    /// The caller, unless the write is too large or not permitted.
    async fn writer(&self, caller: &Caller, write: &TxnRequest) -> Result<Option<Principal>> {
        let principal = self.authorizer.recognise(caller).await?;
        let is_permitted = principal.check(|check| check.txn(write)).is_ok();
        Ok((is_permitted && write.encoded_len() <= self.max_request_bytes).then_some(principal))
    }

    /// Raises the alarm only if nothing else would refuse the write. The error is the same either
    /// way (GEN-24).
    async fn check_store_limit(
        &self,
        caller: &Caller,
        write: &TxnRequest,
        cost: u64,
    ) -> Result<(), NoSpace> {
        let may_write = matches!(self.writer(caller, write).await, Ok(Some(_)));
        if !may_write || matches!(self.exceeded_quota(write).await, Ok(Some(_))) {
            return Err(NoSpace);
        }
        self.limit.admit(cost).await
    }

    /// Refuses a put during NOSPACE. The state machine would refuse it too, but only after it has taken
    /// space in the raft log of the full members.
    async fn check_alarm(&self, caller: &Caller, write: &TxnRequest) -> Result<()> {
        if self.writer(caller, write).await?.is_none() {
            return Ok(());
        }
        // This member may not have applied the end of the alarm yet.
        self.consensus
            .client_read_barrier()
            .await
            .map_err(status::of_request)?;
        match self.limit.refuses_puts() {
            true => Err(NoSpace.into()),
            false => Ok(()),
        }
    }

    /// Refuses a write that is certain to exceed the quota of a prefix. The state machine would
    /// refuse it too, but only after every member has synced it to disk, which delays other
    /// clients.
    async fn check_prefix_quotas(&self, caller: &Caller, write: TxnRequest) -> Result<()> {
        if self.exceeded_quota(&write).await?.is_none() {
            return Ok(());
        }
        // This member may not have applied a deletion that has made room. Check again
        // after a read barrier.
        let read = |write| async move { self.exceeded_quota(&write).await };
        let (exceeded, _) =
            guarded_read(&self.consensus, &self.authorizer, caller, write, read).await?;
        let Some(error) = exceeded? else {
            return Ok(());
        };
        metrics::STELE_QUOTA_REFUSALS_TOTAL.inc();
        Err(error.into())
    }

    async fn exceeded_quota(&self, write: &TxnRequest) -> Result<Option<QuotaError>> {
        let read = |reader: &KvReader, write: &_| Ok(txn::exceeded_quota(&reader.store, write)?);
        self.reader.short_read(write, read).await
    }

    /// Charges a write to the rates of its prefixes, or refuses it.
    async fn charge_rates(&self, caller: &Caller, write: &TxnRequest) -> Result<WriteCharges> {
        let charges = WriteCharges::of_txn(&self.reader.store, write);
        if charges.is_empty() || self.writer(caller, write).await?.is_none() {
            return Ok(WriteCharges::default());
        }
        self.write_limiter.admit(&self.reader.store, &charges)?;
        Ok(charges)
    }

    /// Refuses a write whose deletions would fill the disk.
    async fn reserve_disk(
        &self,
        caller: &Caller,
        write: &TxnRequest,
    ) -> Result<Option<Box<Deleting>>> {
        if self.writer(caller, write).await?.is_none() {
            return Ok(None);
        }
        let deletes = quota::deletes(write).into_iter();
        let ranges = deletes
            .map(|it| (it.key.clone(), it.range_end.clone()))
            .collect();
        let reserved = self.limit.reserve_deletion(ranges).await;
        let deleting = unless_cut_off(&self.consensus, reserved).await?;
        Ok(Some(Box::new(deleting)))
    }
}

/// A member without a leader must not blame its disk, or the client would not try another member.
async fn unless_cut_off<T>(consensus: &Consensus, room: Result<T, DeletionRefused>) -> Result<T> {
    if matches!(room, Err(DeletionRefused::NoRoom(_))) {
        let confirmed = consensus.client_read_barrier().await;
        confirmed.map_err(status::of_request)?;
    }
    room.map_err(log_storage_error)
}
