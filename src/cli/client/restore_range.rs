//! `restore-range`: puts the keys under a prefix back as they were at an earlier revision, on a running cluster.
//!
//! It lists the prefix at the old and the current revision in parallel, and passes the differences
//! to [`crate::api::undo`]. It uses only etcd's API. The old keys come from the cluster's history,
//! or from a snapshot file.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use clap::{ArgAction, Args};

use super::keys::{kv_client, prefix_bounds};
use super::{CallError, ClientOptions, Link, TXN_BYTES, TXN_OPS, convert};
use crate::api::undo::{Repair, RepairOutcome, Undo, UndoTarget, UndoTotals};
use crate::cli::failure::{EXIT_ERROR, Failure, check_exists};
use crate::cli::print;
use crate::cli::print::printable;
use crate::formats::snapshot::SnapshotFile;
use crate::proto::client::etcdserverpb::kv_client::KvClient;
use crate::proto::client::etcdserverpb::{RangeRequest, TxnRequest};
use crate::proto::etcdserverpb as server;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::mvccpb::KeyValue;
use crate::state::storage::keys::successor;

/// Keys per page. This is low because a value can exceed a megabyte.
const PAGE_KEYS: i64 = 200;

/// A transaction that is refused with this error has had no effect. It is sent again for a minute,
/// which lets a restore finish under a write rate of 10 kB per second or more.
const TOO_MANY_REQUESTS: &str = "etcdserver: too many requests";
const RETRIES: usize = 600;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
pub(in crate::cli) struct RestoreRangeOptions {
    /// Prefix of the keys; '' for all
    prefix: OsString,
    /// The revision to reset them to [default with --from: the file's last]
    #[arg(long, required_unless_present = "from", value_parser = clap::value_parser!(i64).range(1..))]
    revision: Option<i64>,
    /// Take the old values from this snapshot file, and not from the member's history
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// Print the changes without making them
    #[arg(long, action = ArgAction::SetTrue)]
    dry_run: bool,
    /// Also delete the keys that were created later, unless they have a lease
    #[arg(long, action = ArgAction::SetTrue)]
    delete_later_keys: bool,
    /// Also put back keys that a client changes meanwhile
    #[arg(long, action = ArgAction::SetTrue)]
    overwrite: bool,
    #[command(flatten)]
    client: ClientOptions,
}

impl RestoreRangeOptions {
    /// Returns the summary to print.
    pub(in crate::cli) fn run(&self) -> Result<String, Failure> {
        let prefix = Bytes::from(self.prefix.clone().into_vec());
        let mut then = Pages::new(prefix.clone(), self.revision.unwrap_or(0));
        if let Some(path) = &self.from {
            (then.page, then.next) = (keys_in_file(path, &prefix, self.revision)?, None);
        }
        let totals = self
            .client
            .run(async |link| self.restore(link, prefix, then).await)
            .inspect_err(|failure| {
                if failure.text.ends_with("has been compacted") {
                    eprintln!("With --from FILE, the old values come from a backup.");
                }
            })?;
        if totals.created_later > 0 {
            eprintln!("With --delete-later-keys, the keys that were created later are deleted.");
        }
        let summary = self.summary(&totals);
        match totals.changed_meanwhile {
            0 => Ok(summary),
            _ => Err(Failure::new(EXIT_ERROR, summary)),
        }
    }

    async fn restore(
        &self,
        link: Link,
        prefix: Bytes,
        mut then: Pages,
    ) -> Result<UndoTotals, CallError> {
        let mut kv = kv_client(link);
        let target = RemoteTarget {
            options: self,
            kv: kv.clone(),
        };
        let mut undo = Undo::new(target, TXN_OPS, TXN_BYTES);
        let mut now = Pages::new(prefix, 0);
        loop {
            then.fill(&mut kv).await?;
            now.fill(&mut kv).await?;
            let (old, new) = match (then.page.front(), now.page.front()) {
                (None, None) => return undo.finish().await,
                (Some(old), Some(new)) if old.key == new.key => {
                    (then.page.pop_front(), now.page.pop_front())
                }
                (Some(old), new) if new.is_none_or(|new| old.key < new.key) => {
                    (then.page.pop_front(), None)
                }
                _ => (None, now.page.pop_front()),
            };
            if let Some(mut repair) = Repair::between(old.as_ref(), new.as_ref()) {
                if old.is_none() && !self.delete_later_keys {
                    repair.skip.get_or_insert(RepairOutcome::CreatedLater);
                }
                undo.push(repair).await?;
            }
        }
    }

    fn summary(&self, totals: &UndoTotals) -> String {
        let done = if self.dry_run { "would be " } else { "" };
        let UndoTotals { put, deleted, .. } = totals;
        let mut text = format!("{put} {done}put back, {deleted} {done}deleted");
        for (count, reason) in [
            (totals.created_later, "they were created later"),
            (totals.leased, "they have or had a lease"),
            (totals.changed_meanwhile, "somebody changed them"),
        ] {
            if count > 0 {
                text += &format!(", {count} skipped as {reason}");
            }
        }
        text + "\n"
    }
}

/// The keys below a prefix in a snapshot file, in order. They are all kept in memory.
fn keys_in_file(
    path: &Path,
    prefix: &[u8],
    revision: Option<i64>,
) -> Result<VecDeque<KeyValue>, Failure> {
    check_exists(path)?;
    let file = SnapshotFile::open(path, false)?;
    let (oldest, newest) = (file.compacted_revision().max(1), file.revision());
    let revision = revision.unwrap_or(newest);
    if !(oldest..=newest).contains(&revision) {
        let text = format!("{path:?} has the revisions {oldest} to {newest}, but not {revision}");
        return Err(Failure::new(EXIT_ERROR, text));
    }
    let mut keys = BTreeMap::new();
    file.visit(|found| {
        if found.change.main > revision || !found.user_key.starts_with(prefix) {
            return;
        }
        let key = Bytes::copy_from_slice(found.user_key);
        match found.change.is_tombstone {
            true => keys.remove(&key),
            false => keys.insert(key, (Bytes::copy_from_slice(found.value), found.lease)),
        };
    })?;
    let record = |(key, (value, lease))| KeyValue {
        key,
        value,
        lease,
        ..KeyValue::default()
    };
    Ok(keys.into_iter().map(record).collect())
}

struct RemoteTarget<'a> {
    options: &'a RestoreRangeOptions,
    kv: KvClient<Link>,
}

impl UndoTarget for RemoteTarget<'_> {
    type Error = CallError;

    async fn txn(&mut self, mut request: server::TxnRequest) -> Result<bool, CallError> {
        if self.options.dry_run {
            return Ok(true);
        }
        if self.options.overwrite {
            // A deletion keeps its compare, because the key may have got a lease meanwhile.
            let mut operations = request.success.iter();
            request.compare.retain(|_| {
                let operation = operations.next().and_then(|it| it.request.as_ref());
                matches!(operation, Some(Op::RequestDeleteRange(_)))
            });
        }
        let request = convert::<TxnRequest>(&request);
        let mut response = self.kv.txn(request.clone()).await;
        for _ in 0..RETRIES {
            if !matches!(&response, Err(status) if status.message() == TOO_MANY_REQUESTS) {
                break;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
            response = self.kv.txn(request.clone()).await;
        }
        Ok(response?.into_inner().succeeded)
    }

    /// Prints each key's outcome immediately, because the connection may break partway through.
    fn report(&mut self, key: &[u8], outcome: RepairOutcome) {
        let (action, reason) = match outcome {
            RepairOutcome::Put => ("put", ""),
            RepairOutcome::Deleted => ("delete", ""),
            RepairOutcome::Leased => ("skip", ": it has or had a lease"),
            RepairOutcome::ChangedMeanwhile => ("skip", ": it was changed meanwhile"),
            RepairOutcome::CreatedLater => ("skip", ": it was created later"),
        };
        print(&format!("{action} {}{reason}\n", printable(key)));
    }
}

/// The keys below a prefix as of one revision, page by page.
struct Pages {
    /// The first key of the next page, or `None` after the last page.
    next: Option<Bytes>,
    end: Bytes,
    /// If this is 0, the first page sets it, so that all pages are consistent.
    revision: i64,
    page: VecDeque<KeyValue>,
}

impl Pages {
    fn new(prefix: Bytes, revision: i64) -> Pages {
        let (key, end) = prefix_bounds(prefix);
        Pages {
            next: Some(key),
            end,
            revision,
            page: VecDeque::new(),
        }
    }

    /// Fetches the next page if the current one is used up.
    async fn fill(&mut self, kv: &mut KvClient<Link>) -> Result<(), CallError> {
        let Some(key) = self.next.clone().filter(|_| self.page.is_empty()) else {
            return Ok(());
        };
        let request = RangeRequest {
            key,
            range_end: self.end.clone(),
            limit: PAGE_KEYS,
            revision: self.revision,
            ..RangeRequest::default()
        };
        let answer = kv.range(request).await?.into_inner();
        if self.revision == 0 {
            self.revision = answer.header.map_or(0, |header| header.revision);
        }
        self.page = answer.kvs.iter().map(convert).collect();
        let last = self.page.back().filter(|_| answer.more);
        self.next = last.map(|last| successor(&last.key).into());
        Ok(())
    }
}
