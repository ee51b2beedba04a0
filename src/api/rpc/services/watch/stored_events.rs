//! Sends responses whose events must be read from the store: those with large previous values, and
//! those of a very large revision.
//!
//! A stream holds one block of such events at a time, so a response may be larger than memory. A
//! longer response is measured first, because a message begins with its length. If a compaction
//! overtakes the client, the rest is read into memory, provided that a budget has room.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use prost::Message as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;
use tonic::Result;

use super::fragments::{Fragment, Fragmenter};
use crate::api::rpc::access::end_status;
use crate::api::rpc::byte_budget::ByteBudget;
use crate::api::rpc::grpc::Pipe;
use crate::api::rpc::responses::{
    MAX_VIEW_WAIT, field_bytes, put_field_head, run_with_permit, side_budget_bytes,
};
use crate::proto::etcdserverpb::WatchResponse;
use crate::state::mvcc::ReadError;
use crate::state::storage::if_cached;
use crate::state::watch::{Responses, UnreadEvents};

/// A block ends with the event that reaches this size. Reading it from the cache takes up to a
/// millisecond.
const BLOCK_BYTES: usize = if cfg!(test) { 4 << 10 } else { 128 << 10 };

/// After a cache miss, this many of the stream's next events are read together. They must fit into
/// the smallest cache of values.
const PREFETCHED_RUNS: usize = 128;
const PREFETCHED_BYTES: usize = 2 << 20;

/// This many streams may wait for the disk at once.
const MAX_DISK_READS: usize = 16;

/// The number of the field `events` in `WatchResponse`.
const EVENTS_FIELD: u32 = 11;

/// What all streams of a member share.
pub(crate) struct EventBudgets {
    disk_permits: Arc<Semaphore>,
    memory: ByteBudget,
}

/// The events of one response that are not sent yet.
pub(super) struct StoredEvents<'a> {
    responses: &'a Responses,
    budgets: &'a EventBudgets,
    /// `None` once all are read.
    unread: Option<Arc<UnreadEvents>>,
    read: VecDeque<Bytes>,
    /// Set once the rest was read because of a compaction.
    memory: Option<OwnedSemaphorePermit>,
}

impl EventBudgets {
    pub(crate) fn new(max_inflight_bytes: usize) -> EventBudgets {
        let memory = ByteBudget::new("paused_watchers", side_budget_bytes(max_inflight_bytes));
        let disk_permits = Arc::new(Semaphore::new(MAX_DISK_READS));
        EventBudgets {
            disk_permits,
            memory,
        }
    }
}

impl<'a> StoredEvents<'a> {
    pub(super) fn new(
        unread: UnreadEvents,
        responses: &'a Responses,
        budgets: &'a EventBudgets,
    ) -> StoredEvents<'a> {
        StoredEvents {
            responses,
            budgets,
            unread: Some(Arc::new(unread)),
            read: VecDeque::new(),
            memory: None,
        }
    }

    pub(super) fn is_all_read(&self) -> bool {
        self.unread.is_none()
    }

    /// The outer error ends the call.
    pub(super) async fn next_block(&mut self) -> Result<Result<Vec<Bytes>, ReadError>> {
        let unread = self.unread.as_mut().expect("some events are unread");
        let block = match if_cached(|| unread.peek(BLOCK_BYTES)) {
            Some(block) => block,
            None => {
                let unread = Arc::clone(unread);
                let later = self.responses.upcoming_runs(PREFETCHED_RUNS);
                let read = move || {
                    unread.prefetch(later, PREFETCHED_RUNS, PREFETCHED_BYTES);
                    Ok(unread.peek(BLOCK_BYTES))
                };
                run_with_permit(&self.budgets.disk_permits, read).await?
            }
        };
        if let Ok(block) = &block {
            let unread = Arc::get_mut(unread).expect("the read has ended");
            unread.skip(block.len());
        }
        self.unread.take_if(|unread| unread.is_empty());
        Ok(block)
    }

    /// Sends `response`, which has the first block, followed by the remaining events. With
    /// `fragment_bytes`, the response is split as `fragments` describes.
    pub(super) async fn send(
        mut self,
        mut response: WatchResponse,
        fragment_bytes: Option<usize>,
        pipe: &Pipe,
    ) -> Result<()> {
        self.read = std::mem::take(&mut response.events).into();
        self.with_unread(hold_history);
        let fragmenter = Fragmenter::new(&response, fragment_bytes.unwrap_or(usize::MAX));
        let fragments = match self.measure(fragmenter).await? {
            Ok(fragments) => fragments,
            Err(error) => {
                self.responses.skip_unreadable(response.watch_id, &error);
                return Ok(());
            }
        };

        let mut unsent_bytes = fragments.iter().map(|fragment| fragment.bytes).sum();
        for (position, fragment) in fragments.iter().enumerate() {
            response.fragment = position + 1 < fragments.len();
            let mut slice = pipe.begin_long_message(response.encoded_len() + fragment.bytes)?;
            response.encode_raw(&mut slice);
            let mut missing_bytes = fragment.bytes;
            for index in 1..=fragment.events {
                if self.read.is_empty() {
                    self.read_more().await?;
                }
                let event = self.read.pop_front().expect("each measured event is read");
                let event_bytes = field_bytes(event.len());
                let is_last = index == fragment.events;
                let rest = missing_bytes.checked_sub(event_bytes);
                // An event has another length if a compaction has taken its previous value since.
                let rest = rest.filter(|rest| (*rest == 0) == is_last);
                missing_bytes = rest.ok_or_else(|| self.fail(&ReadError::Compacted))?;
                unsent_bytes -= event_bytes;

                put_field_head(&mut slice, EVENTS_FIELD, event.len());
                if slice.len() + event.len() < BLOCK_BYTES {
                    slice.extend_from_slice(&event);
                    if !is_last {
                        continue;
                    }
                    pipe.write(std::mem::take(&mut slice).into());
                } else {
                    // A large event is not copied, because streams share it.
                    pipe.write(std::mem::take(&mut slice).into());
                    pipe.write(event);
                }
                self.wait_for_client(unsent_bytes, pipe).await?;
            }
        }
        Ok(())
    }

    async fn measure(
        &self,
        mut fragmenter: Fragmenter,
    ) -> Result<Result<Vec<Fragment>, ReadError>> {
        for event in &self.read {
            fragmenter.add(event.len());
        }
        let unread = self.unread.clone().expect("some events are unread");
        let measure = move || {
            let measured = unread.visit_lens(&mut |len| fragmenter.add(len));
            Ok(measured.map(|()| fragmenter.finish()))
        };
        run_with_permit(&self.budgets.disk_permits, measure).await
    }

    async fn read_more(&mut self) -> Result<()> {
        let block = self.next_block().await?;
        let block = block.map_err(|error| self.fail(&error))?;
        self.read.extend(block);
        Ok(())
    }

    /// Returns when the client can take another block, however long that takes.
    async fn wait_for_client(&mut self, unsent_bytes: usize, pipe: &Pipe) -> Result<()> {
        let mut memory = self
            .reserve_once_compacted(unsent_bytes)
            .now_or_never()
            .flatten();
        if memory.is_none() {
            self.with_unread(UnreadEvents::release_history);
            memory = tokio::select! {
                biased;
                Some(memory) = self.reserve_once_compacted(unsent_bytes) => Some(memory),
                () = pipe.writable() => return Ok(()),
            };
        }
        self.memory = memory;

        // Compacted history may be dropped at any time, and a begun message must be completed.
        self.with_unread(hold_history);
        while !self.is_all_read() {
            self.read_more().await?;
            tokio::task::yield_now().await;
        }
        pipe.writable().await;
        Ok(())
    }

    /// Returns `None` if the rest does not need the store, or can never fit into the budget.
    async fn reserve_once_compacted(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let revision = self.unread.as_ref()?.stored_revision()?;
        let budget = &self.budgets.memory;
        if bytes > budget.bytes() {
            return None;
        }

        self.responses.compaction_of(revision).await;
        loop {
            match budget.try_reserve(bytes) {
                Some(memory) => return Some(memory),
                None => sleep(MAX_VIEW_WAIT).await,
            }
        }
    }

    fn with_unread(&mut self, change: fn(&mut UnreadEvents)) {
        if let Some(unread) = &mut self.unread {
            change(Arc::get_mut(unread).expect("no read is running"));
        }
    }

    fn fail(&self, error: &ReadError) -> tonic::Status {
        end_status(self.responses.fail(error))
    }
}

/// Reads no file, but may wait for RocksDB's mutex. Without the hold, each block opens the history by itself.
fn hold_history(unread: &mut UnreadEvents) {
    if_cached(|| unread.hold_history());
}
