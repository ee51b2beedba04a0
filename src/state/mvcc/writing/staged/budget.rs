//! Reads for a command's reply, while the command runs.
//!
//! All later commands wait for these reads, so they have a small budget and leave large values
//! unread. What does not fit is read after the commit, with
//! [`View::range_at`](crate::state::mvcc::View::range_at).

use std::ops::ControlFlow;

use bytes::Bytes;

use super::{Previous, Staged};
use crate::proto::etcdserverpb::RangeRequest;
use crate::proto::etcdserverpb::range_request::SortTarget;
use crate::state::mvcc::reading::select;
use crate::state::mvcc::rows::record;
use crate::state::mvcc::{KeyRange, RangeProgress, RangeResult, ReadError, Reads as _};

/// Reading this many cached keys takes under a millisecond.
const MAX_KEYS: usize = if cfg!(test) { 24 } else { 1024 };

/// No memory budget counts these records, and thousands of replies may wait with them.
const MAX_BYTES: usize = 16 << 10;

/// Opening a list costs about as much as reading this many keys.
const KEYS_PER_LIST: usize = 16;

/// What one command may still read for its reply.
pub(crate) struct ReadBudget {
    keys: usize,
    bytes: usize,
}

impl Default for ReadBudget {
    fn default() -> ReadBudget {
        ReadBudget {
            keys: MAX_KEYS,
            bytes: MAX_BYTES,
        }
    }
}

impl ReadBudget {
    /// The record or stub of a replaced or deleted pair, if the budget covers it.
    pub(crate) fn keep(&mut self, previous: Previous) -> Option<Bytes> {
        let fits = self.spend(1, previous.stored.len());
        fits.then_some(previous.stored)
    }

    /// Returns whether any budget is left afterwards.
    fn spend(&mut self, keys: usize, bytes: usize) -> bool {
        self.keys = self.keys.saturating_sub(keys);
        self.bytes = self.bytes.saturating_sub(bytes);
        self.keys > 0 && self.bytes > 0
    }
}

impl Previous {
    /// The length of the whole record.
    pub(crate) fn whole_len(&self) -> usize {
        record::whole_len(&self.stored)
    }
}

impl Staged<'_> {
    /// Answers a range request, with stubs for large values. Returns `None` if that would exceed the
    /// budget, or needs the history or large values.
    pub(crate) fn range_within(
        &self,
        request: &RangeRequest,
        budget: &mut ReadBudget,
    ) -> Result<Option<RangeResult>, ReadError> {
        if request.revision > 0 || request.sort_target() == SortTarget::Value {
            return Ok(None);
        }
        let range = KeyRange::new(&request.key, &request.range_end);
        if !budget.spend(if range.is_single() { 1 } else { KEYS_PER_LIST }, 0) {
            return Ok(None);
        }
        let result = if range.is_single() {
            self.select_one(request)?
        } else {
            let mut source = self.source(&range);
            source.keys_left = budget.keys;
            let on_progress = &mut |so_far: RangeProgress| match so_far.held_bytes < budget.bytes {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            };
            let result = select::select(&mut source, request, self.revision(), on_progress)?;
            budget.keys = source.keys_left;
            result
        };
        let bytes = match result.is_cut {
            true => usize::MAX,
            false => result.kvs.iter().map(Bytes::len).sum(),
        };
        Ok(budget.spend(0, bytes).then_some(result))
    }
}
