//! Completes the reply to a write, within the budgets of a read.
//!
//! The apply thread leaves large values and long lists out of a reply. By the time they are read
//! here, the write has taken effect, so every error says that.

use tonic::Result;

use super::estimate::Estimate;
use super::list::{ListResponse, Split};
use super::metered::stop_if;
use super::reader::{IN_PLACE, IN_POOL, KvReader};
use crate::api::rpc::status::{self, StoreFailure, log_storage_error};
use crate::proto::etcdserverpb::{DeleteRangeResponse, PutResponse, ResponseHeader, TxnResponse};
use crate::state::machine::reply::{HasLists, ReplyReads};
use crate::state::mvcc::{RangeProgress, ReadError, Store};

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
        // Boxed, to keep the futures of most writes small.
        let outcome = Box::pin(self.read_reply(reply, reads)).await;
        outcome.map_err(|cause| status::took_effect(revision, &cause))
    }

    async fn read_reply<M: WriteReply>(
        &self,
        reply: M,
        reads: ReplyReads,
    ) -> Result<ListResponse<M>> {
        let incomplete = (reply, reads);
        if incomplete.1.later.is_empty() && incomplete.1.bytes <= IN_PLACE.bytes {
            let response = self.short_read(&incomplete, Self::read_values).await?;
            if let Ok(response) = self.memory.try_hold(response) {
                return Ok(response);
            }
        }
        let (reply, reads) = incomplete;
        let sampled = reads.clone();
        let estimate = self
            .estimate(move |store| estimate(store, &sampled))
            .await?;
        self.long_read(estimate, move |reader, is_too_much| {
            let mut reply = reply.clone();
            let mut returned = RangeProgress::NONE;
            let lists = reads.read(&mut reply, &mut |so_far| {
                returned = so_far;
                stop_if(is_too_much(so_far))
            });
            match lists.map_err(log_storage_error)? {
                Some(lists) => reader
                    .respond(reply, lists, IN_POOL.bytes)
                    .map_err(log_storage_error),
                None => Err(reader.refusal(returned)),
            }
        })
        .await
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
