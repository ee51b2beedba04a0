//! `restore-range`: resets the keys under a prefix to an earlier revision, on a running cluster.
//!
//! It lists the prefix at the old and the current revision in parallel, and passes the differences
//! to [`crate::api::undo`]. It uses only etcd's API. The old revision must not be compacted.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::time::Duration;

use bytes::Bytes;
use clap::{ArgAction, Args};
use prost::Message;

use super::{CallError, ClientOptions, Link};
use crate::api::undo::{Repair, RepairOutcome, Undo, UndoTarget, UndoTotals};
use crate::cli::failure::{EXIT_ERROR, Failure};
use crate::cli::print;
use crate::cli::print::printable;
use crate::proto::client::etcdserverpb::kv_client::KvClient;
use crate::proto::client::etcdserverpb::lease_client::LeaseClient;
use crate::proto::client::etcdserverpb::{LeaseTimeToLiveRequest, RangeRequest, TxnRequest};
use crate::proto::etcdserverpb as server;
use crate::proto::mvccpb::KeyValue;
use crate::state::storage::keys::prefix_end;

/// Keys per page. This is low because a value can exceed a megabyte.
const PAGE_KEYS: i64 = 200;

/// Limits for one transaction. They are below etcd's defaults of 128 operations and 1.5 MB.
const TXN_OPS: usize = 100;
const TXN_BYTES: usize = 500_000;

/// A transaction that is refused with this error has had no effect. It is sent again for a minute,
/// which lets a restore finish under a write rate of 10 kB per second or more.
const TOO_MANY_REQUESTS: &str = "etcdserver: too many requests";
const RETRIES: usize = 600;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
pub(in crate::cli) struct RestoreRangeOptions {
    /// Prefix of the keys; '' for all
    prefix: OsString,
    /// The revision to reset them to
    #[arg(long, value_parser = clap::value_parser!(i64).range(1..))]
    revision: i64,
    /// Print the changes without making them
    #[arg(long, action = ArgAction::SetTrue)]
    dry_run: bool,
    /// Also reset keys that a client changes meanwhile
    #[arg(long, action = ArgAction::SetTrue)]
    overwrite: bool,
    #[command(flatten)]
    client: ClientOptions,
}

impl RestoreRangeOptions {
    /// Returns the summary to print.
    pub(in crate::cli) fn run(&self) -> Result<String, Failure> {
        let totals = self.client.run(async |link| self.restore(link).await)?;
        let summary = self.summary(&totals);
        match totals.changed_meanwhile {
            0 => Ok(summary),
            _ => Err(Failure::new(EXIT_ERROR, summary)),
        }
    }

    async fn restore(&self, link: Link) -> Result<UndoTotals, CallError> {
        let mut kv = KvClient::new(link.clone()).max_decoding_message_size(usize::MAX);
        let target = RemoteTarget {
            options: self,
            kv: kv.clone(),
            leases: LeaseClient::new(link),
        };
        let mut undo = Undo::new(target, TXN_OPS, TXN_BYTES);
        let prefix = Bytes::from(self.prefix.clone().into_vec());
        let mut then = Pages::new(prefix.clone(), self.revision);
        then.fill(&mut kv).await?;
        // Read the current keys at a fixed revision too, so that all pages are consistent.
        let mut now = Pages::new(prefix, then.store_revision);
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
            if let Some(repair) = Repair::between(old.as_ref(), new.as_ref()) {
                undo.push(repair).await?;
            }
        }
    }

    fn summary(&self, totals: &UndoTotals) -> String {
        let done = if self.dry_run { "would be " } else { "" };
        let UndoTotals { put, deleted, .. } = totals;
        let mut text = format!("{put} {done}put back, {deleted} {done}deleted");
        for (count, reason) in [
            (totals.lease_ended, "their lease has ended"),
            (totals.changed_meanwhile, "somebody changed them"),
        ] {
            if count > 0 {
                text += &format!(", {count} skipped as {reason}");
            }
        }
        text + "\n"
    }
}

struct RemoteTarget<'a> {
    options: &'a RestoreRangeOptions,
    kv: KvClient<Link>,
    leases: LeaseClient<Link>,
}

impl UndoTarget for RemoteTarget<'_> {
    type Error = CallError;

    async fn txn(&mut self, mut request: server::TxnRequest) -> Result<bool, CallError> {
        if self.options.dry_run {
            return Ok(true);
        }
        if self.options.overwrite {
            request.compare.clear();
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

    async fn has_lease(&mut self, id: i64) -> Result<bool, CallError> {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        let response = self.leases.lease_time_to_live(request).await;
        Ok(response?.into_inner().ttl >= 0)
    }

    /// Prints each key's outcome immediately, because the connection may break partway through.
    fn report(&mut self, key: &[u8], outcome: RepairOutcome) {
        let (action, reason) = match outcome {
            RepairOutcome::Put => ("put", ""),
            RepairOutcome::Deleted => ("delete", ""),
            RepairOutcome::LeaseEnded => ("skip", ": its lease has ended"),
            RepairOutcome::ChangedMeanwhile => ("skip", ": it was changed meanwhile"),
        };
        print(&format!("{action} {}{reason}\n", printable(key)));
    }
}

/// Converts a message between its server-side and client-side generated types.
fn convert<M: Message + Default>(message: &impl Message) -> M {
    M::decode(Bytes::from(message.encode_to_vec())).expect("both types have the same encoding")
}

/// The keys below a prefix as of one revision, page by page.
struct Pages {
    /// The first key of the next page, or `None` after the last page.
    next: Option<Bytes>,
    end: Bytes,
    revision: i64,
    page: VecDeque<KeyValue>,
    /// The store's revision in the last response.
    store_revision: i64,
}

impl Pages {
    fn new(prefix: Bytes, revision: i64) -> Pages {
        // A zero byte is the smallest key. As a range end, it means no upper bound.
        let no_end = || vec![0];
        Pages {
            end: prefix_end(&prefix).unwrap_or_else(no_end).into(),
            next: Some(if prefix.is_empty() {
                no_end().into()
            } else {
                prefix
            }),
            revision,
            page: VecDeque::new(),
            store_revision: 0,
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
        self.store_revision = answer.header.map_or(0, |header| header.revision);
        self.page = answer.kvs.iter().map(convert).collect();
        self.next = self.page.back().filter(|_| answer.more).map(|last| {
            let after = [&last.key[..], &[0]].concat();
            after.into()
        });
        Ok(())
    }
}
