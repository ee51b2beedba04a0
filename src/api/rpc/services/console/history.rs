//! The versions of a key, the last changes of a range, the differences between two revisions, and
//! undoing those differences.

use bytes::Bytes;
use prost::Message as _;
use tonic::Result;

use super::{ConsoleService, PAGE_BYTES, PAGE_ITEMS, READ_BYTES};
use crate::api::rpc::access::{Call, Caller};
use crate::api::rpc::services::local_undo::LocalUndo;
use crate::api::rpc::status::{self, log_storage_error};
use crate::api::undo::{Repair, RepairOutcome};
use crate::proto::console::{
    ChangesRequest, ChangesResponse, Difference, DifferencesRequest, DifferencesResponse,
    RestoreRequest, RestoreResponse, SkippedKey, VersionsRequest, VersionsResponse,
};
use crate::proto::etcdserverpb::RangeRequest;
use crate::proto::mvccpb::KeyValue;
use crate::state::mvcc::{KeyRange, Reads as _, View};

/// The most keys that one call restores. It can exceed `PAGE_ITEMS`, because these keys
/// are not displayed.
const RESTORE_KEYS: usize = 1000;

/// The list of changes grows by this many revisions, which fill its place on the screen.
const PAGE_REVISIONS: usize = 20;

/// What a page of differences is read for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Show,
    Restore,
}

/// One page of differences.
#[derive(Default)]
struct RepairPage {
    repairs: Vec<Repair>,
    /// The number of keys that a restore leaves out, because they have their old state again.
    already_restored: u64,
    /// The key at which the next page begins. Empty on the last page.
    next: Bytes,
}

impl ConsoleService {
    pub(crate) async fn versions(&self, call: Call<VersionsRequest>) -> Result<VersionsResponse> {
        let VersionsRequest { key, revision } = call.message;
        let range = (key.clone(), Bytes::new());
        let read = move |view: &View| {
            view.versions(&key, revision, PAGE_ITEMS)
                .map_err(log_storage_error)
        };
        self.read(&call.caller, range, read).await
    }

    pub(crate) async fn changes(&self, call: Call<ChangesRequest>) -> Result<ChangesResponse> {
        let request = call.message;
        let range = (request.key.clone(), request.range_end.clone());
        let read = move |view: &View| {
            let range = KeyRange::new(&request.key, &request.range_end);
            view.recent_changes(&range, request.revision, PAGE_REVISIONS)
                .map_err(log_storage_error)
        };
        self.read(&call.caller, range, read).await
    }

    pub(crate) async fn differences(
        &self,
        call: Call<DifferencesRequest>,
    ) -> Result<DifferencesResponse> {
        let RepairPage { repairs, next, .. } = self
            .repairs(&call.caller, call.message, Purpose::Show)
            .await?;
        let difference = |repair: Repair| Difference {
            is_created: repair.old.is_none(),
            is_deleted: repair.mod_revision == 0,
            key: repair.key,
        };
        let differences = repairs.into_iter().map(difference).collect();
        Ok(DifferencesResponse { differences, next })
    }

    pub(crate) async fn restore(&self, call: Call<RestoreRequest>) -> Result<RestoreResponse> {
        let (caller, request) = (call.caller, call.message.differences.unwrap_or_default());
        let page = self.repairs(&caller, request, Purpose::Restore).await?;
        let skipped = page.repairs.iter().filter_map(skipped_key).collect();
        let (kv, caller) = (&*self.kv, &caller);
        let totals = LocalUndo { kv, caller }.run(page.repairs).await?;
        Ok(RestoreResponse {
            put: totals.put,
            deleted: totals.deleted,
            leased: totals.leased,
            changed_meanwhile: totals.changed_meanwhile,
            next: page.next,
            already_restored: page.already_restored,
            skipped,
        })
    }

    async fn repairs(
        &self,
        caller: &Caller,
        request: DifferencesRequest,
        purpose: Purpose,
    ) -> Result<RepairPage> {
        let limit = match purpose {
            Purpose::Show => PAGE_ITEMS,
            Purpose::Restore => RESTORE_KEYS,
        };
        let (from, to) = (request.from_revision, request.to_revision);
        if !(1..=to).contains(&from) {
            return Err(status::REVISIONS_OUT_OF_ORDER.into());
        }
        let range = (request.key.clone(), request.range_end.clone());
        let read = move |view: &View| {
            let range = KeyRange::new(&request.key, &request.range_end);
            let candidates = view.change_candidates(&range, from, to, limit);
            let candidates = candidates.map_err(log_storage_error)?;
            let (mut page, mut page_bytes, mut read_bytes) = (RepairPage::default(), 0, 0);
            for key in candidates.keys.into_iter().map(Bytes::from) {
                if page_bytes > PAGE_BYTES || read_bytes > READ_BYTES {
                    page.next = key;
                    return Ok(page);
                }
                let (old, new) = (get(view, &key, from)?, get(view, &key, to)?);
                page_bytes += key.len();
                read_bytes += old
                    .iter()
                    .chain(&new)
                    .map(|kv| kv.value.len())
                    .sum::<usize>();
                let Some(mut repair) = Repair::between(old.as_ref(), new.as_ref()) else {
                    continue;
                };
                if purpose == Purpose::Restore && has_changed_after(view, &key, to)? {
                    let current = get(view, &key, view.revision())?;
                    read_bytes += current.as_ref().map_or(0, |kv| kv.value.len());
                    if Repair::between(old.as_ref(), current.as_ref()).is_none() {
                        page.already_restored += 1;
                        continue;
                    }
                    repair.skip = Some(RepairOutcome::ChangedMeanwhile);
                }
                page.repairs.push(repair);
            }
            page.next = candidates.next.unwrap_or_default().into();
            Ok(page)
        };
        self.read(caller, range, read).await
    }
}

fn skipped_key(repair: &Repair) -> Option<SkippedKey> {
    let reason = repair.skip?;
    Some(SkippedKey {
        key: repair.key.clone(),
        is_leased: reason == RepairOutcome::Leased,
    })
}

/// A transaction's compare cannot tell this for a key that was put and deleted again.
fn has_changed_after(view: &View, key: &[u8], revision: i64) -> Result<bool> {
    let changed = view.change_candidates(&KeyRange::new(key, b""), revision, view.revision(), 1);
    Ok(!changed.map_err(log_storage_error)?.keys.is_empty())
}

fn get(view: &View, key: &Bytes, revision: i64) -> Result<Option<KeyValue>> {
    let request = RangeRequest {
        key: key.clone(),
        revision,
        ..RangeRequest::default()
    };
    let mut found = view.range(&request).map_err(log_storage_error)?;
    let kv = found.kvs.pop().map(KeyValue::decode);
    Ok(kv.transpose().map_err(|_| status::RECORD_DAMAGED)?)
}
