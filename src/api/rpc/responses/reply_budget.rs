//! The memory for replies to writes. Lists cannot take it, and its holders cannot make lists wait.

use tokio::sync::OwnedSemaphorePermit;

use super::list::ListResponse;
use super::memory::side_budget_bytes;
use super::reservation::{LARGE_BYTES, Reservation};
use crate::api::rpc::byte_budget::ByteBudget;

#[derive(Clone)]
pub(crate) struct ReplyBudget {
    /// No reply waits for this part, so small replies can pass the large ones that wait.
    small: ByteBudget,
    pub(in crate::api::rpc) large: ByteBudget,
}

impl ReplyBudget {
    pub(crate) fn beside(max_inflight_bytes: usize) -> ReplyBudget {
        let bytes = side_budget_bytes(max_inflight_bytes);
        ReplyBudget {
            small: ByteBudget::new("small_replies", bytes / 4),
            large: ByteBudget::new("large_replies", bytes - bytes / 4),
        }
    }

    /// Reserves memory for a small reply without waiting. If too little is free, drops the reply.
    pub(super) fn try_hold_small<M>(&self, mut reply: ListResponse<M>) -> Option<ListResponse<M>> {
        if reply.bytes >= LARGE_BYTES {
            let held = self.small.try_reserve(reply.bytes)?;
            reply.memory = reservation(held);
        }
        Some(reply)
    }

    /// Gives a reply what it needs of `held`, which is a part of `large`.
    pub(super) fn hold_large<M>(
        &self,
        reply: &mut ListResponse<M>,
        mut held: OwnedSemaphorePermit,
    ) {
        self.large.shrink(&mut held, reply.bytes);
        reply.memory = reservation(held);
    }
}

fn reservation(held: OwnedSemaphorePermit) -> Reservation {
    Reservation {
        permits: Some(held),
        starved: None,
        is_unbounded: true,
    }
}
