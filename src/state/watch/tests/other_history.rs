//! A [`History`] that is not a store. Only programs of earlier releases have one.

use std::sync::atomic::AtomicUsize;

use super::*;
use crate::state::mvcc::{EventsPage, EventsRequest, ReadError, Store};

struct Wrapped(Store);

impl History for Wrapped {
    fn revision(&self) -> i64 {
        self.0.revision()
    }

    fn compacted_revision(&self) -> i64 {
        self.0.compacted_revision()
    }

    fn events(&self, request: &EventsRequest<'_>) -> Result<EventsPage, ReadError> {
        self.0.events(request)
    }

    fn previous_wanted(&self) -> Arc<AtomicUsize> {
        Arc::default()
    }
}

#[test]
fn it_serves_past_events_and_large_previous_values() {
    let script = Scripted::default();
    script.lock().value_bytes = 2000;
    script.skip(2);
    let hub = Hub::stepped(Wrapped(script.store.clone()), tiny());
    let (handle, mut responses) = hub.open_stream();
    handle.create(watch("a", 3).with_prev());
    catch_up(&hub);
    responses.expect(&["0 Created @3", "0 events @3: 3/a/Put+prev"]);
    script.put(&hub, "a");
    responses.expect(&["0 events @4: 4/a/Put+prev"]);
}
