//! Completes the reply to a write, within the budgets of a read.
//!
//! The apply thread leaves large values and long lists out of a reply. By the time they are read
//! here, the write has taken effect. A failure would lose the old values, so a reply waits longer
//! for memory than a read, and in a budget that lists cannot take. It does not wait for their threads
//! either. Only a reply that is a long list itself, with very many keys or several megabytes of
//! small values, waits like one.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::{Instant, timeout_at};
use tonic::Result;

use super::estimate::Estimate;
use super::list::{ListResponse, Split};
use super::memory::HoldError;
use super::metered::stop_if;
use super::reader::{IN_POOL, IsTooMuch, KvReader, OUTGROWN_BYTES};
use super::reservation::LARGE_BYTES;
use crate::api::rpc::status::{self, StoreFailure, log_storage_error};
use crate::limits::{Overload, refuse};
use crate::proto::etcdserverpb::{DeleteRangeResponse, PutResponse, ResponseHeader, TxnResponse};
use crate::state::machine::reply::{HasLists, ReplyReads};
use crate::state::mvcc::{RangeProgress, ReadError, Store};

/// A waiting reply keeps old data on disk. Stalled responses give up their memory within this time.
const MAX_WAIT: Duration = Duration::from_secs(70);

pub(crate) trait WriteReply: Split + HasLists + Clone {
    fn header(&self) -> Option<ResponseHeader>;
}

impl KvReader {
    /// `reads` is `None` if the reply has all its records. They are then few.
    pub(crate) async fn complete<M: WriteReply>(
        &self,
        reply: M,
        reads: Option<ReplyReads>,
    ) -> Result<ListResponse<M>> {
        let Some(reads) = reads else {
            return Ok(self.memory.hold_anyway(ListResponse::measure(reply).await?));
        };
        let revision = reply.header().unwrap_or_default().revision;
        let has_written = reads.has_written;
        // Boxed, to keep the futures of most writes small.
        let outcome = Box::pin(self.read_reply(reply, reads)).await;
        outcome.map_err(|cause| match has_written {
            true => status::took_effect(revision, &cause),
            false => cause,
        })
    }

    async fn read_reply<M: WriteReply>(
        &self,
        reply: M,
        reads: ReplyReads,
    ) -> Result<ListResponse<M>> {
        if reads.later.is_empty() && reads.bytes < LARGE_BYTES {
            let response = self.short_read(&(reply, reads), Self::read_values).await?;
            return Ok(self.memory.hold_anyway(response));
        }
        let sampled = reads.clone();
        let estimate = self
            .estimate(move |store| estimate(store, &sampled))
            .await?;
        let ordinary_pool = Handle::current();
        let read = Arc::new(move |reader: &Self, is_too_much: &IsTooMuch<'_>| {
            reader.read_lists(reply.clone(), &reads, is_too_much, &ordinary_pool)
        });
        if let Ok(response) = self.read_if_small(estimate, &read).await?
            && let Some(response) = self.reply_memory.try_hold_small(response)
        {
            return Ok(response);
        }

        let deadline = Instant::now() + MAX_WAIT;
        let reserving = timeout_at(deadline, self.reply_memory.large.reserve(IN_POOL.bytes));
        let held = reserving.await.map_err(|_| refuse(Overload::ReplyMemory))?;

        // This attempt reads a few megabytes at most, however large the values are.
        let bounded = Estimate {
            bytes: estimate.bytes.min(IN_POOL.bytes),
            ..estimate
        };
        let holds_much = |so_far: RangeProgress| so_far.held_bytes > IN_POOL.bytes;
        if let Some(response) = self.read_until(holds_much, bounded, &read).await? {
            // A larger reply streams its values, and must not read them ahead for a slow client.
            let mut response = response.holding_at_most(IN_POOL.bytes);
            self.reply_memory.hold_large(&mut response, held);
            return Ok(response);
        }

        drop(held);
        let estimate = Estimate {
            bytes: estimate.bytes.max(OUTGROWN_BYTES),
            ..estimate
        };
        loop {
            match self.long_read(estimate, &read).await {
                Err(HoldError::Busy(_)) if Instant::now() < deadline => {}
                outcome => return Ok(outcome?),
            }
        }
    }

    fn read_lists<M: WriteReply>(
        &self,
        mut reply: M,
        reads: &ReplyReads,
        is_too_much: &IsTooMuch<'_>,
        pool: &Handle,
    ) -> Result<ListResponse<M>> {
        let mut returned = RangeProgress::NONE;
        let lists = reads.read(&mut reply, &mut |so_far| {
            returned = so_far;
            stop_if(is_too_much(so_far))
        });
        let lists = lists.map_err(log_storage_error)?;
        let lists = lists.ok_or_else(|| self.refusal(returned))?;
        let response = self.respond(reply, lists, IN_POOL.bytes, pool);
        response.map_err(log_storage_error)
    }

    /// Completes a reply that lacks only a few large values.
    fn read_values<M: WriteReply>(
        &self,
        (reply, reads): &(M, ReplyReads),
    ) -> Result<ListResponse<M>, StoreFailure> {
        let mut reply = reply.clone();
        reads.complete(&mut reply)?;
        Ok(ListResponse::new(reply))
    }
}

fn estimate(store: &Store, reads: &ReplyReads) -> Result<Estimate, ReadError> {
    let mut sum = Estimate {
        bytes: reads.bytes,
        keys: 0,
    };
    for read in &reads.later {
        sum = sum.plus(match read.bytes {
            Some(bytes) => Estimate { bytes, keys: 0 },
            None => Estimate::of_range(store, &read.request)?,
        });
    }
    Ok(sum)
}

impl WriteReply for PutResponse {
    fn header(&self) -> Option<ResponseHeader> {
        self.header
    }
}

impl WriteReply for DeleteRangeResponse {
    fn header(&self) -> Option<ResponseHeader> {
        self.header
    }
}

impl WriteReply for TxnResponse {
    fn header(&self) -> Option<ResponseHeader> {
        self.header
    }
}
