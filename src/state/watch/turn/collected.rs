//! Merges the revisions that a turn collects for one watcher into responses (WAT-25).
//!
//! **Revisions share a response only if it is known to stay within [`MAX_SHARED_BYTES`].** So a client
//! that can receive each revision alone can also receive them when it is behind.

use std::mem;

use crate::state::watch::batch::{EventBatch, MAX_SHARED_BYTES, MAX_SHARED_REVISIONS};

/// If a response is smaller than this, its events are copied out of their page of history.
/// Otherwise one queued event could keep a whole page in memory.
const COPIED_BELOW_BYTES: usize = MAX_SHARED_BYTES / 4;

#[derive(Default)]
pub(super) struct CollectedEvents {
    /// The events of whole revisions.
    pub(super) responses: Vec<MergedRevisions>,
    /// The events of the revision that is being routed.
    pub(super) unfinished: EventBatch,
}

pub(super) struct MergedRevisions {
    pub(super) batch: EventBatch,
    pub(super) last_revision: i64,
    revisions: usize,
}

impl CollectedEvents {
    /// Moves the unfinished events, which are those of `revision`, into a response.
    pub(super) fn finish_revision(&mut self, revision: i64) {
        if self.unfinished.events.is_empty() {
            return;
        }
        match self.responses.last_mut() {
            Some(response) if response.can_take(&self.unfinished) => {
                response.batch.append(&mut self.unfinished);
                response.last_revision = revision;
                response.revisions += 1;
            }
            _ => self.responses.push(MergedRevisions {
                batch: mem::take(&mut self.unfinished),
                last_revision: revision,
                revisions: 1,
            }),
        }
    }

    /// Copies the events of small responses, so that their pages can be freed. Call this before
    /// taking the hub's lock, because copying takes time.
    pub(super) fn copy_out(&mut self) {
        for response in &mut self.responses {
            if (1..COPIED_BELOW_BYTES).contains(&response.batch.bytes) {
                response.batch.copy_events();
            }
        }
    }
}

impl MergedRevisions {
    fn can_take(&self, revision: &EventBatch) -> bool {
        let sizes = self.batch.sent_bytes().zip(revision.sent_bytes());
        let fits = sizes.is_some_and(|(own, further)| own + further <= MAX_SHARED_BYTES);
        fits && self.revisions < MAX_SHARED_REVISIONS
    }
}
