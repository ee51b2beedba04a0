//! The interface through which the hub, the registry of all watchers, reads the store.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use crate::state::mvcc::{EventsPage, EventsRequest, ReadError, Store};

/// Read access to a store's revisions. Tests use a scripted implementation.
pub trait History: Send + Sync + 'static {
    /// The last committed revision. It may be ahead of the last revision published to the hub.
    /// Called under the hub's lock: must not block.
    fn revision(&self) -> i64;

    /// The compacted revision, or a value below every revision if there was no compaction. Called
    /// under the hub's lock: must not block.
    fn compacted_revision(&self) -> i64;

    /// Reads whole revisions, so the result may exceed the requested limits.
    fn events(&self, request: &EventsRequest<'_>) -> Result<EventsPage, ReadError>;

    /// The number of watchers that want previous values. The hub keeps it up to date.
    fn previous_wanted(&self) -> Arc<AtomicUsize>;
}

impl History for Store {
    fn revision(&self) -> i64 {
        Store::revision(self)
    }

    fn compacted_revision(&self) -> i64 {
        Store::compacted_revision(self)
    }

    fn events(&self, request: &EventsRequest<'_>) -> Result<EventsPage, ReadError> {
        Store::events(self, request)
    }

    fn previous_wanted(&self) -> Arc<AtomicUsize> {
        Store::previous_wanted(self)
    }
}
