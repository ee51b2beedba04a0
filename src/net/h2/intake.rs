//! Slows down a client whose requests use too much memory, so that none has to be refused.
//!
//! A connection has an *allowance* of bytes, which it may use twice:
//!
//! - A message that exceeds the stream window needs a *grant* of its whole size. Once the grants
//!   reach the allowance, further large messages wait.
//! - Each stream may send one window without a grant. Once such data exceeds the allowance, the
//!   server announces a narrow stream window, so that waiting messages stay in the client. This
//!   holds back only a call's first message.
//!
//! Withholding the connection's window would not work: the client could spend each update on
//! messages without a grant, and the granted ones would never be completed.
//!
//! While all connections together exceed their [`RequestBudget`], the allowance is small, but it
//! always admits one message. A connection therefore never waits for another one.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::limits::CallMemory;

/// Enough to keep the raft log busy with large puts.
const ALLOWANCE_BYTES: usize = 32 << 20;
/// The allowance while the budget is exceeded: two stream windows of a client port.
const SMALL_ALLOWANCE_BYTES: usize = 256 << 10;

/// Ordinary requests fit this window, so they still need no grant.
const NARROW_WINDOW_BYTES: usize = 4 << 10;

/// A connection reports its memory in multiples of this, so that small calls never write to the
/// shared counter.
const REPORT_STEP_BYTES: usize = 64 << 10;

/// The memory for the request data of all connections.
pub struct RequestBudget {
    limit_bytes: usize,
    used_bytes: AtomicUsize,
    per_connection: CallMemory,
}

impl RequestBudget {
    pub fn new(limit_bytes: usize) -> RequestBudget {
        RequestBudget::with(limit_bytes, CallMemory::DEFAULT)
    }

    pub(crate) fn with(limit_bytes: usize, per_connection: CallMemory) -> RequestBudget {
        RequestBudget {
            limit_bytes,
            used_bytes: AtomicUsize::new(0),
            per_connection,
        }
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.used_bytes.load(Ordering::Relaxed)
    }

    fn is_exceeded(&self) -> bool {
        self.used_bytes() >= self.limit_bytes
    }
}

/// How much request data one connection accepts at present.
pub(super) struct Intake {
    budget: Option<Arc<RequestBudget>>,
    pub(super) call_memory: CallMemory,
    reported_bytes: usize,
    pub(super) allowance_bytes: usize,
    /// The stream window that was last announced.
    pub(super) window_bytes: usize,
    /// The server enforces only this window, because data that is in flight may exceed a narrow
    /// one.
    pub(super) full_window_bytes: usize,
}

impl Intake {
    pub(super) fn new(budget: Option<Arc<RequestBudget>>, window_bytes: usize) -> Intake {
        let call_memory = budget.as_ref().map(|budget| budget.per_connection);
        Intake {
            budget,
            call_memory: call_memory.unwrap_or(CallMemory::DEFAULT),
            reported_bytes: 0,
            allowance_bytes: ALLOWANCE_BYTES,
            window_bytes,
            full_window_bytes: window_bytes,
        }
    }

    /// How much smaller the client's view of each stream window is than the enforced window.
    pub(super) fn withheld_bytes(&self) -> usize {
        self.full_window_bytes - self.window_bytes
    }

    pub(super) fn is_budget_exceeded(&self) -> bool {
        self.budget
            .as_deref()
            .is_some_and(RequestBudget::is_exceeded)
    }

    /// Adapts the allowance and the window to the connection's memory use. Returns whether the
    /// window has changed. A narrow window is kept while a message waits for its grant.
    pub(super) fn adapt(
        &mut self,
        data_bytes: usize,
        granted_bytes: usize,
        has_waiting_message: bool,
    ) -> bool {
        self.report(data_bytes.max(granted_bytes));
        self.allowance_bytes = match self.is_budget_exceeded() {
            true => SMALL_ALLOWANCE_BYTES,
            false => ALLOWANCE_BYTES,
        };
        let ungranted_bytes = data_bytes.saturating_sub(granted_bytes);
        let old_window = self.window_bytes;
        if ungranted_bytes > self.allowance_bytes {
            self.window_bytes = NARROW_WINDOW_BYTES.min(self.full_window_bytes);
        } else if ungranted_bytes < self.allowance_bytes / 2 && !has_waiting_message {
            self.window_bytes = self.full_window_bytes;
        }
        self.window_bytes != old_window
    }

    fn report(&mut self, used_bytes: usize) {
        let new = used_bytes - used_bytes % REPORT_STEP_BYTES;
        let old = std::mem::replace(&mut self.reported_bytes, new);
        if let Some(budget) = self.budget.as_ref().filter(|_| new != old) {
            // The addition wraps around, so it also subtracts.
            let change = new.wrapping_sub(old);
            budget.used_bytes.fetch_add(change, Ordering::Relaxed);
        }
    }
}

impl Drop for Intake {
    fn drop(&mut self) {
        self.report(0);
    }
}
