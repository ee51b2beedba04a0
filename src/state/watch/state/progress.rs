//! Progress: responses without events, which tell a watcher that it has all events up to a revision.
//!
//! A progress request is answered once, for the whole stream. All other progress goes to single
//! watchers that have `progress_notify`, in *rounds* over a stream. A round waits while the queue
//! is half full, so it neither drops a response nor takes the room of events.
//!
//! | round | reaches the synced watchers that |
//! |---|---|
//! | periodic | had no events since the last periodic round (WAT-37) |
//! | eager | do not know the published revision yet |

use std::mem;

use super::{HubState, StreamWatchers};
use crate::state::watch::messages::{Body, NO_WATCHER, Response, StreamEnd};
use crate::state::watch::watcher::{Phase, Watcher};

/// This many responses fit HTTP/2's default window. With more, a client that does not read would
/// delay the stop even if nothing else waits for it.
const MAX_PROGRESS_AT_STOP: usize = 1000;

#[derive(Clone, Copy)]
pub(in crate::state::watch) enum Round {
    Periodic,
    Eager,
}

/// One stream's rounds.
#[derive(Default)]
pub(super) struct Rounds {
    /// The id at which an unfinished periodic round continues.
    periodic_from: Option<i64>,
    /// The id at which an unfinished eager round continues.
    eager_from: Option<i64>,
    /// Another eager round follows the unfinished one.
    repeats_eager: bool,
    /// No further eager round is needed for this revision. `None` once a watcher is added, or is
    /// passed over because it is behind.
    pub(super) eager_revision: Option<i64>,
}

impl Rounds {
    fn cursor(&mut self, round: Round) -> &mut Option<i64> {
        match round {
            Round::Periodic => &mut self.periodic_from,
            Round::Eager => &mut self.eager_from,
        }
    }
}

impl HubState {
    /// Responds to a progress request. The request is dropped if the stream has no watchers, or if
    /// any watcher is behind or has not reached its start revision (WAT-39 to WAT-41).
    pub(in crate::state::watch) fn progress(&mut self, number: u64) {
        let Some(stream) = self.streams.get_mut(&number) else {
            return;
        };
        let latest_start = stream.future.last().map_or(0, |(start, _)| *start);
        if !stream.slots.is_empty() && stream.behind == 0 && latest_start <= self.published {
            let progress = Response::new(NO_WATCHER, self.published, Body::Progress);
            if stream.queue.offer(progress) {
                stream.rounds.eager_revision = Some(self.published);
            }
        }
    }

    /// Whether an eager round might have something to tell a watcher of the stream.
    pub(in crate::state::watch) fn has_new_progress(&self, number: u64) -> bool {
        let has_news = |stream: &StreamWatchers| {
            !stream.notified.is_empty() && stream.rounds.eager_revision != Some(self.published)
        };
        self.streams.get(&number).is_some_and(has_news)
    }

    /// The number of the stream's watchers that have `progress_notify`.
    pub(in crate::state::watch) fn notified_count(&self, number: u64) -> usize {
        let stream = self.streams.get(&number);
        stream.map_or(0, |stream| stream.notified.len())
    }

    /// An unfinished round is never restarted, or its last watchers might never be reached.
    pub(in crate::state::watch) fn begin_round(&mut self, number: u64, round: Round) {
        let Some(stream) = self.streams.get_mut(&number) else {
            return;
        };
        let rounds = &mut stream.rounds;
        if let Round::Eager = round {
            rounds.repeats_eager = rounds.eager_from.is_some();
            rounds.eager_revision = Some(self.published);
        }
        rounds.cursor(round).get_or_insert(i64::MIN);
    }

    /// Visits at most `max_watchers` watchers. Returns false once the round is finished or must wait
    /// for room in the queue.
    pub(in crate::state::watch) fn continue_round(
        &mut self,
        number: u64,
        round: Round,
        max_watchers: usize,
    ) -> bool {
        let Some(stream) = self.streams.get_mut(&number) else {
            return false;
        };
        let rounds = &mut stream.rounds;
        let Some(from) = *rounds.cursor(round) else {
            return false;
        };
        let count = stream.queue.room_for_progress().min(max_watchers);
        let mut rest = stream.notified.range(from..);
        for (&id, &slot) in rest.by_ref().take(count) {
            let watcher = &mut self.watchers[slot as usize];
            let is_due = match round {
                Round::Periodic => !mem::take(&mut watcher.has_had_events),
                Round::Eager => watcher.last_event.max(watcher.last_progress) < self.published,
            };
            if watcher.phase != Phase::Synced {
                rounds.eager_revision = None;
            }
            if !is_due || !has_reached(watcher, self.published) {
                continue;
            }
            let progress = Response::new(id, self.published, Body::Progress);
            if !stream.queue.offer(progress) {
                *rounds.cursor(round) = Some(id);
                return true;
            }
            watcher.last_progress = self.published;
        }
        *rounds.cursor(round) = rest.next().map(|(&id, _)| id);
        if rounds.eager_from.is_none() && mem::take(&mut rounds.repeats_eager) {
            rounds.eager_from = Some(i64::MIN);
        }
        count > 0 && rounds.cursor(round).is_some()
    }

    /// Ends all streams. Their last responses are progress, with which an idle watcher can resume
    /// on another member even if its last event has been compacted.
    pub(in crate::state::watch) fn end_streams_with_progress(&self) {
        for stream in self.streams.values() {
            let watchers = stream.notified.values();
            let last = watchers
                .map(|&slot| &self.watchers[slot as usize])
                .filter(|watcher| has_reached(watcher, self.published))
                .filter(|watcher| watcher.last_event < self.published)
                .take(MAX_PROGRESS_AT_STOP)
                .map(|watcher| Response::new(watcher.id, self.published, Body::Progress));
            stream.queue.end_after(StreamEnd::Stopped, last);
        }
    }
}

/// Whether all of the watcher's events up to `published` are queued, so that progress may follow.
fn has_reached(watcher: &Watcher, published: i64) -> bool {
    watcher.phase == Phase::Synced && watcher.progress_from <= published
}
