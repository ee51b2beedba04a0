//! The catch-up thread, which delivers past events to watchers that are behind.
//!
//! It works in [turns](super::turn). A turn claims a group of waiting watchers whose next revisions
//! are close together, and reads history once for the group. It leaves its watchers at the same
//! revision, so later turns can serve them together. Ten thousand watchers that resume at different
//! revisions after a restart need only a few passes over the history.
//!
//! Every second turn serves the watchers that have nearly caught up. The other turns cycle through
//! all waiting watchers, starting with the one furthest behind. So neither kind of watcher starves
//! the other.

use super::shared::{HubShared, WATCHERS_PER_LOCK};
use super::state::{HubState, MAX_WINDOW};
use super::turn::{TURN_REVISIONS, Turn};

/// Runs turns until the hub is dropped.
pub(super) fn run(shared: &HubShared) {
    let mut scheduler = CatchUpScheduler::default();
    while shared.wait_for_work() {
        scheduler.turn(shared);
    }
}

/// Chooses the watchers for each turn.
#[derive(Default)]
pub struct CatchUpScheduler {
    is_for_the_nearest: bool,
    /// The revision at which the current cycle through the waiting watchers continues.
    position: i64,
    /// The revision at which this cycle ends. The next cycle starts with the watcher furthest
    /// behind. `end` is fixed when a cycle begins, because new writes and slow readers could
    /// otherwise keep the cycle going forever.
    end: i64,
}

impl CatchUpScheduler {
    /// Runs one turn. Returns false if no watcher was queued.
    pub(super) fn turn(&mut self, shared: &HubShared) -> bool {
        let Some(turn) = self.claim(shared) else {
            return false;
        };
        // Otherwise one kind of turn could always find that the other has just filled the queue.
        if turn.has_room() {
            self.is_for_the_nearest = !self.is_for_the_nearest;
        }
        turn.run();
        true
    }

    /// Moves `position` past the next waiting watcher, and returns the revision that this watcher
    /// needs next.
    fn advance(&mut self, state: &HubState) -> Option<i64> {
        let mut from = state.queued_from(self.position)?;
        if !(self.position..self.end).contains(&from) {
            from = state.queued_from(0)?;
            self.end = state.published - TURN_REVISIONS;
        }
        self.position = from + 1;
        Some(from)
    }

    fn claim<'a>(&mut self, shared: &'a HubShared) -> Option<Turn<'a>> {
        let mut state = shared.state.lock();
        let from = if self.is_for_the_nearest {
            state.queued_from(state.published - TURN_REVISIONS)?
        } else {
            self.advance(&state)?
        };
        let to = from.saturating_add(TURN_REVISIONS - 1);
        let mut turn = Turn::new(shared, from);
        loop {
            let claims = state.claim(from, to, WATCHERS_PER_LOCK);
            drop(state);
            let is_last = claims.len() < WATCHERS_PER_LOCK;
            claims.into_iter().for_each(|claim| turn.add(claim));
            if is_last || turn.len() >= MAX_WINDOW {
                return Some(turn);
            }
            state = shared.state.lock();
        }
    }
}
