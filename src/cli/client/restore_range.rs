//! `restore-range`: the keys below a prefix become again what they were at an earlier
//! revision, on a member that goes on serving.
//!
//! The prefix is read twice side by side, then and now. What differs is put or deleted
//! in transactions, each on the condition that nobody has changed its keys since they
//! were read. Members know the past as far as it is not compacted.

use std::collections::{HashMap, VecDeque};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use bytes::Bytes;
use clap::{ArgAction, Args};

use super::{ClientOptions, Link, status_text};
use crate::cli::print;
use crate::cli::print::printable;
use crate::cli::tools::{EXIT_ERROR, Failure};
use crate::proto::client::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::client::etcdserverpb::kv_client::KvClient;
use crate::proto::client::etcdserverpb::lease_client::LeaseClient;
use crate::proto::client::etcdserverpb::request_op::Request;
use crate::proto::client::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest,
};
use crate::proto::client::mvccpb::KeyValue;
use crate::storage::keys::prefix_end;

/// Keys of an answer. Each may have a value of a megabyte and more.
const PAGE_KEYS: i64 = 200;

/// etcd takes 128 operations and 1.5 MB, unless it is told otherwise.
const TXN_OPS: usize = 100;
const TXN_BYTES: usize = 500_000;

#[derive(Debug, Args)]
pub(in crate::cli) struct RestoreRangeOptions {
    /// Prefix of the keys; '' for all
    prefix: OsString,
    /// The revision to reset them to
    #[arg(long, value_parser = clap::value_parser!(i64).range(1..))]
    revision: i64,
    /// Only say what would be done
    #[arg(long, action = ArgAction::SetTrue)]
    dry_run: bool,
    /// Also reset keys that a client changes meanwhile
    #[arg(long, action = ArgAction::SetTrue)]
    overwrite: bool,
    #[command(flatten)]
    client: ClientOptions,
}

impl RestoreRangeOptions {
    /// Returns what is to be printed.
    pub(in crate::cli) fn run(&self) -> Result<String, Failure> {
        let prefix = Bytes::from(self.prefix.clone().into_vec());
        let told = self.client.run(async |link| {
            let mut restoring = Restoring {
                kv: KvClient::new(link.clone()).max_decoding_message_size(usize::MAX),
                leases: LeaseClient::new(link),
                are_alive: HashMap::new(),
                is_dry_run: self.dry_run,
                may_overwrite: self.overwrite,
                batch: Vec::new(),
                told: Told::default(),
            };
            restoring.run(prefix, self.revision).await?;
            Ok(restoring.told)
        })?;
        match told.changed_meanwhile {
            0 => Ok(told.sum(self.dry_run)),
            _ => Err(Failure::new(EXIT_ERROR, told.sum(self.dry_run))),
        }
    }
}

/// What has been done, or would be.
#[derive(Debug, Default)]
struct Told {
    put: usize,
    deleted: usize,
    without_lease: usize,
    changed_meanwhile: usize,
}

impl Told {
    fn sum(&self, is_dry_run: bool) -> String {
        let done = if is_dry_run { "would be " } else { "" };
        let mut text = format!(
            "{} {done}put back, {} {done}deleted",
            self.put, self.deleted
        );
        if self.without_lease > 0 {
            text += &format!(", {} skipped as their lease has ended", self.without_lease);
        }
        if self.changed_meanwhile > 0 {
            text += &format!(
                ", {} skipped as somebody changed them",
                self.changed_meanwhile
            );
        }
        text + "\n"
    }
}

/// At once: the connection may break before the end.
fn tell(what: &str, key: &[u8], why: &str) {
    print(&format!("{what} {}{why}\n", printable(key)));
}

/// What has to happen to a key.
#[derive(Debug, Clone)]
struct Repair {
    key: Bytes,
    /// Value and lease; none: it was not there.
    then: Option<(Bytes, i64)>,
    /// The revision at which it became what it is now; 0: it is not there.
    mod_revision: i64,
}

struct Restoring {
    kv: KvClient<Link>,
    leases: LeaseClient<Link>,
    /// Those that were asked for.
    are_alive: HashMap<i64, bool>,
    is_dry_run: bool,
    may_overwrite: bool,
    batch: Vec<Repair>,
    told: Told,
}

impl Restoring {
    async fn run(&mut self, prefix: Bytes, revision: i64) -> Result<(), String> {
        let mut then = Pages::new(prefix.clone(), revision);
        then.fill(&mut self.kv).await?;
        // What is there now: all as of one revision, too.
        let mut now = Pages::new(prefix, then.store_revision);
        loop {
            then.fill(&mut self.kv).await?;
            now.fill(&mut self.kv).await?;
            let (old, present) = match (then.page.front(), now.page.front()) {
                (None, None) => break,
                (Some(old), Some(present)) if old.key == present.key => {
                    (then.page.pop_front(), now.page.pop_front())
                }
                (Some(old), present) if present.is_none_or(|present| old.key < present.key) => {
                    (then.page.pop_front(), None)
                }
                _ => (None, now.page.pop_front()),
            };
            self.compare(old, present).await?;
        }
        self.send().await
    }

    async fn compare(
        &mut self,
        old: Option<KeyValue>,
        present: Option<KeyValue>,
    ) -> Result<(), String> {
        let content = |kv: &KeyValue| (kv.value.clone(), kv.lease);
        let then = old.as_ref().map(content);
        if then == present.as_ref().map(content) {
            return Ok(());
        }
        let key = match old.or(present.clone()) {
            Some(kv) => kv.key,
            None => return Ok(()),
        };
        if let Some((_, lease)) = then
            && !self.is_alive(lease).await?
        {
            // It was to go with its lease, and nobody would remove it now.
            self.told.without_lease += 1;
            tell("skip", &key, ": its lease has ended");
            return Ok(());
        }
        self.batch.push(Repair {
            key,
            then,
            mod_revision: present.map_or(0, |kv| kv.mod_revision),
        });
        let value_len = |repair: &Repair| repair.then.as_ref().map_or(0, |(value, _)| value.len());
        let bytes: usize = self.batch.iter().map(value_len).sum();
        if self.batch.len() >= TXN_OPS || bytes >= TXN_BYTES {
            self.send().await?;
        }
        Ok(())
    }

    /// Whether a key can hang on the lease; 0 is none.
    async fn is_alive(&mut self, id: i64) -> Result<bool, String> {
        if id == 0 {
            return Ok(true);
        }
        if let Some(is_alive) = self.are_alive.get(&id) {
            return Ok(*is_alive);
        }
        let request = LeaseTimeToLiveRequest { id, keys: false };
        let lease = self.leases.lease_time_to_live(request).await;
        let is_alive = lease.map_err(status_text)?.into_inner().ttl >= 0;
        self.are_alive.insert(id, is_alive);
        Ok(is_alive)
    }

    /// Repairs the keys of the batch: all at once, or one by one if somebody has changed
    /// one of them.
    async fn send(&mut self) -> Result<(), String> {
        let batch = std::mem::take(&mut self.batch);
        if batch.is_empty() {
            return Ok(());
        }
        let is_done = self.is_dry_run || self.repair(&batch).await?;
        for repair in &batch {
            if is_done || batch.len() > 1 && self.repair(std::slice::from_ref(repair)).await? {
                let (count, what) = match repair.then {
                    Some(_) => (&mut self.told.put, "put"),
                    None => (&mut self.told.deleted, "delete"),
                };
                *count += 1;
                tell(what, &repair.key, "");
            } else {
                self.told.changed_meanwhile += 1;
                tell("skip", &repair.key, ": it was changed meanwhile");
            }
        }
        Ok(())
    }

    /// False if one of the keys is not what it was when it was read: then nothing happens.
    async fn repair(&mut self, repairs: &[Repair]) -> Result<bool, String> {
        let unchanged = |repair: &Repair| Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            key: repair.key.clone(),
            target_union: Some(TargetUnion::ModRevision(repair.mod_revision)),
            ..Compare::default()
        };
        let txn = TxnRequest {
            compare: match self.may_overwrite {
                true => Vec::new(),
                false => repairs.iter().map(unchanged).collect(),
            },
            success: repairs.iter().map(operation).collect(),
            ..TxnRequest::default()
        };
        let answer = self.kv.txn(txn).await.map_err(status_text)?;
        Ok(answer.into_inner().succeeded)
    }
}

fn operation(repair: &Repair) -> RequestOp {
    let key = repair.key.clone();
    let request = match &repair.then {
        Some((value, lease)) => Request::RequestPut(PutRequest {
            key,
            value: value.clone(),
            lease: *lease,
            ..PutRequest::default()
        }),
        None => Request::RequestDeleteRange(DeleteRangeRequest {
            key,
            ..DeleteRangeRequest::default()
        }),
    };
    RequestOp {
        request: Some(request),
    }
}

/// The keys below a prefix as of one revision, page by page.
struct Pages {
    /// Where the next page begins; none after the last.
    next: Option<Bytes>,
    end: Bytes,
    revision: i64,
    page: VecDeque<KeyValue>,
    /// As of the last answer.
    store_revision: i64,
}

impl Pages {
    fn new(prefix: Bytes, revision: i64) -> Pages {
        // A zero byte is the first key, and as an end it stands for none.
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

    /// Fetches the next page if there is nothing left of the last.
    async fn fill(&mut self, kv: &mut KvClient<Link>) -> Result<(), String> {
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
        let answer = kv.range(request).await.map_err(status_text)?.into_inner();
        self.store_revision = answer.header.map_or(0, |header| header.revision);
        self.page = answer.kvs.into();
        self.next = self.page.back().filter(|_| answer.more).map(|last| {
            let after = [&last.key[..], &[0]].concat();
            after.into()
        });
        Ok(())
    }
}
