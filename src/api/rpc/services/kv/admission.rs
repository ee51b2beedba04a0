//! The steps before a write is proposed: the store's limit, the quotas and rates of prefixes, and
//! reading the old values. Each keeps one write from delaying or endangering the others.

use prost::Message;
use tonic::Result;

use super::KvService;
use super::write_limiter::WriteCharges;
use crate::api::rpc::access::{Caller, guarded_read};
use crate::api::rpc::responses::KvReader;
use crate::api::rpc::status::{self, log_storage_error};
use crate::cluster::space::{Deleter, Deleting, NoSpace};
use crate::metrics;
use crate::proto::etcdserverpb::{DeleteRangeRequest, TxnRequest};
use crate::state::auth::{Access, Check, Denied};
use crate::state::machine::prefetch::{self, Write};
use crate::state::machine::txn;
use crate::state::mvcc::QuotaError;

impl KvService {
    /// Decides on a valid write for which the store had no room. It raises the alarm only if
    /// nothing else would have refused it. Its error is the same either way (GEN-24).
    pub(super) async fn admit(
        &self,
        caller: &Caller,
        write: TxnRequest,
        cost: u64,
    ) -> Result<(), NoSpace> {
        let principal = self.authorizer.recognise(caller).await;
        let is_permitted = principal.is_ok_and(|it| it.check(|check| check.txn(&write)).is_ok());
        let exceeded = self.exceeded_quota(&write).await;
        if !is_permitted
            || write.encoded_len() > self.max_request_bytes
            || matches!(exceeded, Ok(Some(_)))
        {
            return Err(NoSpace);
        }
        self.limit.admit(cost).await
    }

    /// If space is short, measures a request's deletions, and refuses them if they would fill the
    /// disk. `if_root` applies if the caller is root, or if auth is off.
    pub(super) async fn watch_deletion(
        &self,
        caller: &Caller,
        deletes: &[&DeleteRangeRequest],
        if_root: Deleter,
    ) -> Result<Option<Deleting>> {
        let has_range = deletes.iter().any(|delete| !delete.range_end.is_empty());
        if deletes.is_empty() || !self.limit.watches_deletions(has_range) {
            return Ok(None);
        }
        let principal = self.authorizer.recognise(caller).await?;
        let is_permitted =
            |check: &Check<'_>| deletes.iter().try_for_each(|it| check.delete_range(it));
        let deleter = match principal.is_unrestricted() {
            true => if_root,
            // The machine refuses the request. Its size is none of the caller's business.
            false if principal.check(is_permitted).is_err() => return Ok(None),
            false => Deleter::MayNotCompact,
        };
        let ranges = deletes
            .iter()
            .map(|it| (it.key.clone(), it.range_end.clone()));
        let admitting = self.limit.admit_deletion(ranges.collect(), deleter);
        Ok(Some(Box::pin(admitting).await.map_err(log_storage_error)?))
    }

    /// Refuses a write that is certain to exceed the quota of a prefix. The state machine would
    /// refuse it too, but only after every member has synced it to disk, which delays other
    /// clients.
    pub(super) async fn check_prefix_quotas(
        &self,
        caller: &Caller,
        write: TxnRequest,
    ) -> Result<()> {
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
        self.reader.short_read(write, false, read).await
    }

    /// Brings the values that a write will need into the cache. Otherwise all later writes would
    /// wait while the apply thread reads them from disk.
    pub(super) async fn prefetch(&self, caller: &Caller, write: &impl Write) -> Result<()> {
        let keys = prefetch::uncached_keys(&self.reader.store, write);
        if keys.is_empty() {
            return Ok(());
        }
        let fetch = async {
            let may_write = |check: &Check<'_>| {
                let mut keys = keys.iter();
                keys.try_for_each(|key| check.keys(Access::Write, key, b""))
            };
            // The machine refuses such a caller, who must not keep the disk busy meanwhile.
            let principal = self.authorizer.recognise(caller).await;
            if !principal.is_ok_and(|principal| principal.check(may_write).is_ok()) {
                return Ok(());
            }
            let (store, is_one_key) = (self.reader.store.clone(), keys.len() == 1);
            let fetch = move || {
                prefetch::fetch(&store, &keys);
                Ok(())
            };
            self.reader.disk_reads.run(is_one_key, fetch).await
        };
        Box::pin(fetch).await
    }

    /// Charges a write to the rates of its prefixes, or refuses it. A write that is too large or
    /// not permitted costs nothing, and gets its usual error later.
    ///
    /// Returns what was charged.
    pub(super) async fn check_write_rates(
        &self,
        caller: &Caller,
        write: &impl Message,
        charges: WriteCharges,
        permit: impl FnOnce(&Check<'_>) -> Result<(), Denied>,
    ) -> Result<WriteCharges> {
        if charges.is_empty() || write.encoded_len() > self.max_request_bytes {
            return Ok(WriteCharges::default());
        }
        let principal = self.authorizer.recognise(caller).await?;
        if principal.check(permit).is_err() {
            return Ok(WriteCharges::default());
        }
        let is_admitted = self.write_limiter.admit(&self.reader.store, &charges);
        status::refuse_if(!is_admitted, status::TOO_MANY_REQUESTS)?;
        Ok(charges)
    }
}
