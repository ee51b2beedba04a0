//! `history`: lists the last revisions that changed a prefix.
//!
//! A watch reads the history, and it reads only forwards. So the command begins shortly before the
//! current revision, and tries again from further back until it has found enough.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use clap::Args;
use futures_util::stream;

use super::watch::{cancellation, next, open};
use super::{bytes, kv_client, prefix_bounds};
use crate::cli::client::{CallError, ClientOptions, Link};
use crate::cli::failure::Failure;
use crate::cli::print::printable;
use crate::proto::client::etcdserverpb::watch_create_request::FilterType;
use crate::proto::client::etcdserverpb::watch_request::RequestUnion;
use crate::proto::client::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchProgressRequest};
use crate::proto::client::mvccpb::Event;
use crate::proto::client::mvccpb::event::EventType;

/// The first attempt reads this many revisions, and each further one ten times as many.
const FIRST_REVISIONS: i64 = 100;

/// etcd drops a progress request while the watcher is behind, so it is repeated.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Args)]
pub(in crate::cli) struct HistoryOptions {
    /// Only keys with this prefix
    prefix: Option<OsString>,
    /// Only deletions
    #[arg(long)]
    deletions: bool,
    /// Maximum number of revisions
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    #[command(flatten)]
    client: ClientOptions,
}

/// What one revision did to the prefix.
struct RevisionSummary {
    revision: i64,
    put: u64,
    deleted: u64,
    first_key: Bytes,
}

/// The outcome of one watch.
enum HistoryRead {
    Found(VecDeque<RevisionSummary>),
    CompactedAt(i64),
}

impl HistoryOptions {
    pub(in crate::cli) fn run(&self, is_json: bool) -> Result<String, Failure> {
        let (summaries, compacted) = self.client.run(async |link| self.find(link).await)?;
        if is_json {
            return Ok(summaries.iter().map(RevisionSummary::json).collect());
        }
        let row = |[revision, put, deleted, key]: [String; 4]| {
            format!("{revision:>8} {put:>7} {deleted:>7}  {key}\n")
        };
        let mut text = row(["REVISION", "PUT", "DELETED", "FIRST KEY"].map(String::from));
        text.extend(summaries.iter().map(RevisionSummary::cells).map(row));
        if compacted > 0 && summaries.len() < self.limit as usize {
            text += &format!("The history before revision {compacted} is compacted.\n");
        }
        Ok(text)
    }

    /// Returns the last revisions, oldest first, and the compacted revision if it was reached.
    async fn find(&self, link: Link) -> Result<(VecDeque<RevisionSummary>, i64), CallError> {
        let (key, range_end) = prefix_bounds(self.prefix.as_ref().map(bytes).unwrap_or_default());
        let request = RangeRequest {
            key: key.clone(),
            count_only: true,
            ..RangeRequest::default()
        };
        let response = kv_client(link.clone()).range(request).await?.into_inner();
        let last = response.header.unwrap_or_default().revision;
        let (mut revisions, mut compacted) = (FIRST_REVISIONS, 0);
        loop {
            let oldest = compacted.max(1);
            let request = WatchCreateRequest {
                key: key.clone(),
                range_end: range_end.clone(),
                start_revision: oldest.max(last - revisions),
                filters: Vec::from_iter(self.deletions.then_some(FilterType::Noput.into())),
                fragment: true,
                ..WatchCreateRequest::default()
            };
            let is_all = request.start_revision == oldest;
            match self.read(link.clone(), request, last).await? {
                HistoryRead::Found(found) if is_all || found.len() == self.limit as usize => {
                    return Ok((found, compacted));
                }
                HistoryRead::Found(_) => revisions = revisions.saturating_mul(10),
                HistoryRead::CompactedAt(revision) => compacted = revision,
            }
        }
    }

    /// Reads up to revision `last`.
    async fn read(
        &self,
        link: Link,
        request: WatchCreateRequest,
        last: i64,
    ) -> Result<HistoryRead, CallError> {
        let progress = stream::unfold((), |()| async {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            Some((RequestUnion::ProgressRequest(WatchProgressRequest {}), ()))
        });
        let (mut responses, mut found) = (open(link, request, progress).await?, VecDeque::new());
        loop {
            let response = next(&mut responses).await?;
            if response.compact_revision > 0 {
                return Ok(HistoryRead::CompactedAt(response.compact_revision));
            } else if response.canceled {
                return Err(cancellation(&response).text.into());
            }
            let is_progress = response.events.is_empty() && !response.created;
            if is_progress && response.header.unwrap_or_default().revision >= last {
                return Ok(HistoryRead::Found(found));
            }
            for event in &response.events {
                if event.kv.as_ref().is_some_and(|kv| kv.mod_revision > last) {
                    return Ok(HistoryRead::Found(found));
                }
                add(&mut found, event);
                found.drain(..found.len().saturating_sub(self.limit as usize));
            }
        }
    }
}

fn add(summaries: &mut VecDeque<RevisionSummary>, event: &Event) {
    let Some(kv) = &event.kv else { return };
    let deleted = u64::from(event.r#type() == EventType::Delete);
    match summaries.back_mut() {
        Some(last) if last.revision == kv.mod_revision => {
            last.put += 1 - deleted;
            last.deleted += deleted;
        }
        _ => summaries.push_back(RevisionSummary {
            revision: kv.mod_revision,
            put: 1 - deleted,
            deleted,
            // Copy the key, or it would keep its whole response in memory.
            first_key: Bytes::copy_from_slice(&kv.key),
        }),
    }
}

impl RevisionSummary {
    fn cells(&self) -> [String; 4] {
        [
            self.revision.to_string(),
            self.put.to_string(),
            self.deleted.to_string(),
            printable(&self.first_key),
        ]
    }

    fn json(&self) -> String {
        let object = serde_json::json!({
            "revision": self.revision,
            "put": self.put,
            "deleted": self.deleted,
            "first_key": BASE64_STANDARD.encode(&self.first_key),
        });
        format!("{object}\n")
    }
}
