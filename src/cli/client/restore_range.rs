//! `restore-range`: resets the keys under a prefix to an earlier revision, on a running cluster.
//!
//! It lists the prefix at the old and the current revision in parallel, and undoes the differences
//! in transactions. Each transaction checks that its keys have not changed since they were read.
//! The old revision must not be compacted.

use std::collections::{HashMap, VecDeque};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use bytes::Bytes;
use clap::{ArgAction, Args};

use super::{ClientOptions, Link, status_text};
use crate::cli::failure::{EXIT_ERROR, Failure};
use crate::cli::print;
use crate::cli::print::printable;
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

/// Keys per page. This is low because a value can exceed a megabyte.
const PAGE_KEYS: i64 = 200;

/// Below etcd's default limits of 128 operations and 1.5 MB.
const TXN_OPS: usize = 100;
const TXN_BYTES: usize = 500_000;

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

/// Counts of changed and skipped keys.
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

/// Prints each result immediately, because the connection may break before the end.
fn tell(what: &str, key: &[u8], why: &str) {
    print(&format!("{what} {}{why}\n", printable(key)));
}

/// The change that resets one key.
#[derive(Debug, Clone)]
struct Repair {
    key: Bytes,
    /// The old value and lease, or `None` if the key did not exist.
    then: Option<(Bytes, i64)>,
    /// The key's current mod_revision, or 0 if it does not exist.
    mod_revision: i64,
}

struct Restoring {
    kv: KvClient<Link>,
    leases: LeaseClient<Link>,
    /// Caches which leases still exist.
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
        // Pin the current state to one revision too.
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
            // Without its lease, the restored key would never be deleted.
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

    /// Whether the lease exists. True for 0, which means no lease.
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

    /// Applies the batch in one transaction. After a conflict, retries each key separately.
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

    /// Returns false and writes nothing if any key has changed since it was read.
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
