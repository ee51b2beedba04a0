//! Watchers of all keys. Each moves to the next member periodically, and when its member fails.
//!
//! Every revision has an event, so a watcher must receive the revisions 2, 3, 4 and so on. The
//! first watcher to receive a revision appends it to the history, and the others must receive the
//! same events.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use stele::proto::client::etcdserverpb::watch_request::RequestUnion;
use stele::proto::client::etcdserverpb::{WatchCreateRequest, WatchRequest};
use stele::proto::client::mvccpb::Event;
use tonic::Status;

use super::Shared;
use super::session::Session;
use crate::support::client::{Client, ROOT};
use crate::support::history::revision_of;
use crate::support::process::etcd_release;
use crate::support::read_back::EVERYTHING;

pub const RESUMPTIONS: &str = "resumed watches";

/// How long the first watcher stays with a member. Each further watcher stays this much longer.
const STAY: Duration = Duration::from_millis(1_300);

/// Watches forever, unless the watch is refused or delivers wrong events.
pub async fn watch(shared: Arc<Shared>, number: usize) -> Result<()> {
    let mut session = Session::new(&shared.urls, ROOT, number);
    let stay = STAY * (number as u32 + 1);
    loop {
        let Some(client) = session.client().await.context("a watcher's login")? else {
            continue;
        };
        match tokio::time::timeout(stay, follow(&shared, number, &client)).await {
            Ok(ended) => {
                let broken = session.judge::<()>(Err(ended?)).await;
                broken.with_context(|| format!("watcher {number} is refused"))?;
            }
            Err(_) => session.move_on(),
        }
        shared.count(RESUMPTIONS);
    }
}

/// Receives events until the stream ends, and returns the reason. Fails if an event is wrong.
async fn follow(shared: &Shared, number: usize, client: &Client) -> Result<Status> {
    let create = WatchCreateRequest {
        key: EVERYTHING,
        range_end: EVERYTHING,
        start_revision: shared.watched[number].load(Ordering::Relaxed) + 1,
        ..WatchCreateRequest::default()
    };
    let request_union = Some(RequestUnion::CreateRequest(create));
    let mut stream = match client.stream(WatchRequest { request_union }).await {
        Ok(stream) => stream,
        Err(status) => return Ok(status),
    };
    loop {
        let response = match stream.message().await {
            Ok(Some(response)) => response,
            Ok(None) => return Ok(Status::unavailable("the stream ended")),
            Err(status) => return Ok(status),
        };
        if response.canceled {
            ensure!(response.compact_revision == 0, "compacted: {response:?}");
            // Before 3.5.6, etcd gives this reason for an unknown token too.
            if response.cancel_reason.ends_with("permission denied") && etcd_release() < (5, 6) {
                return Ok(Status::unauthenticated(response.cancel_reason));
            }
            return Ok(Status::aborted(response.cancel_reason));
        }
        let is_same_revision = |one: &Event, next: &Event| revision_of(one) == revision_of(next);
        for events in response.events.chunk_by(is_same_revision) {
            receive(shared, number, events).with_context(|| format!("watcher {number}"))?;
        }
    }
}

fn receive(shared: &Shared, number: usize, events: &[Event]) -> Result<()> {
    let revision = shared.watched[number].load(Ordering::Relaxed) + 1;
    let is_next = revision_of(&events[0]) == revision;
    ensure!(is_next, "expected revision {revision}, but got {events:?}");
    let mut history = shared.history.lock();
    if revision > history.last() {
        history.push(events.to_vec()).map_err(|why| anyhow!(why))?;
    }
    // Ignore previous values: the history adds them to its events, but this watch does not ask for
    // them.
    let bare = |event: &Event| (event.r#type, event.kv.clone());
    let known = history.events(revision);
    let is_same = known.iter().map(bare).eq(events.iter().map(bare));
    ensure!(is_same, "got {events:?}, but another one got {known:?}");
    shared.watched[number].store(revision, Ordering::Relaxed);
    Ok(())
}
