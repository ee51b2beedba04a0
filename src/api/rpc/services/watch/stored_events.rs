//! Sends responses whose events must be read from the store: those with large previous values, and
//! those of a very large revision.
//!
//! A stream holds one block of such events at a time, so a response may be larger than memory. A
//! longer response is measured first, because a message begins with its length.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use tokio::sync::Semaphore;
use tonic::Result;

use super::fragments::Fragmenter;
use crate::api::rpc::access::end_status;
use crate::api::rpc::grpc::Pipe;
use crate::api::rpc::responses::{field_bytes, in_turn, put_field_head};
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

/// The number of the field `events` in `WatchResponse`.
const EVENTS_FIELD: u32 = 11;

/// The events of one response that are not sent yet.
pub(super) struct StoredEvents<'a> {
    responses: &'a Responses,
    disk_turns: &'a Arc<Semaphore>,
    unread: Arc<UnreadEvents>,
}

impl<'a> StoredEvents<'a> {
    pub(super) fn new(
        unread: UnreadEvents,
        responses: &'a Responses,
        disk_turns: &'a Arc<Semaphore>,
    ) -> StoredEvents<'a> {
        StoredEvents {
            responses,
            disk_turns,
            unread: Arc::new(unread),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unread.is_empty()
    }

    pub(super) async fn next_block(&mut self) -> Result<Vec<Bytes>> {
        let block = match if_cached(|| self.unread.peek(BLOCK_BYTES)) {
            Some(block) => block,
            None => {
                let unread = Arc::clone(&self.unread);
                let later = self.responses.upcoming_runs(PREFETCHED_RUNS);
                let read = move || {
                    unread.prefetch(later, PREFETCHED_RUNS, PREFETCHED_BYTES);
                    Ok(unread.peek(BLOCK_BYTES))
                };
                in_turn(self.disk_turns, read).await?
            }
        };
        let block = block.map_err(|error| self.fail(&error))?;
        let unread = Arc::get_mut(&mut self.unread).expect("the read has ended");
        unread.skip(block.len());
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
        let mut block = std::mem::take(&mut response.events).into_iter();
        let mut fragmenter = Fragmenter::new(&response, fragment_bytes.unwrap_or(usize::MAX));
        for event in block.as_slice() {
            fragmenter.add(event.len());
        }
        let unread = Arc::clone(&self.unread);
        let measure = move || {
            let measured = unread.visit_lens(&mut |len| fragmenter.add(len));
            Ok(measured.map(|()| fragmenter.finish()))
        };
        let fragments = in_turn(self.disk_turns, measure).await?;
        let fragments = fragments.map_err(|error| self.fail(&error))?;

        for (position, fragment) in fragments.iter().enumerate() {
            response.fragment = position + 1 < fragments.len();
            let mut slice = pipe.begin_long_message(response.encoded_len() + fragment.bytes)?;
            response.encode_raw(&mut slice);
            let mut missing_bytes = fragment.bytes;
            for index in 1..=fragment.events {
                if block.as_slice().is_empty() {
                    pipe.write(std::mem::take(&mut slice).into());
                    pipe.writable().await;
                    block = self.next_block().await?.into_iter();
                }
                let event = block.next().expect("each measured event is read");
                let rest = missing_bytes.checked_sub(field_bytes(event.len()));
                // An event has another length if a compaction has taken its previous value since.
                let rest = rest.filter(|rest| (*rest == 0) == (index == fragment.events));
                missing_bytes = rest.ok_or_else(|| self.fail(&ReadError::Compacted))?;
                append(event, &mut slice, pipe);
            }
            pipe.write(slice.into());
            pipe.writable().await;
        }
        Ok(())
    }

    fn fail(&self, error: &ReadError) -> tonic::Status {
        end_status(self.responses.fail(error))
    }
}

/// Appends an event to the message. A large one is not copied, because other streams share it.
fn append(event: Bytes, slice: &mut Vec<u8>, pipe: &Pipe) {
    put_field_head(slice, EVENTS_FIELD, event.len());
    if event.len() < BLOCK_BYTES {
        slice.extend_from_slice(&event);
    } else {
        pipe.write(std::mem::take(slice).into());
        pipe.write(event);
    }
}
