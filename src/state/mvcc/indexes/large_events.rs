//! Lets watch streams share a large event while they send it.
//!
//! Each stream reads an event's large values when it sends the event. Without sharing, a thousand
//! watchers of one key would hold a thousand copies. An event stays only while a stream holds it.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::state::mvcc::revision::Revision;

/// A copy of a smaller event is no larger than the buffers that a stream has anyway.
const MIN_SHARED_BYTES: usize = 64 << 10;

/// An event's position and its encoded length, which tells whether it has its `prev_kv`.
type EventId = (Revision, usize);

#[derive(Default)]
pub(crate) struct LargeEvents {
    held: Mutex<BTreeMap<EventId, Weak<Vec<u8>>>>,
}

struct SharedEvent(Arc<Vec<u8>>);

impl LargeEvents {
    pub(crate) fn get(&self, at: Revision, len: usize) -> Option<Bytes> {
        if len < MIN_SHARED_BYTES {
            return None;
        }
        let event = self.held.lock().get(&(at, len))?.upgrade()?;
        Some(Bytes::from_owner(SharedEvent(event)))
    }

    /// Returns `event`, or an equal one that another stream has added meanwhile.
    pub(crate) fn share(&self, at: Revision, event: Vec<u8>) -> Bytes {
        if event.len() < MIN_SHARED_BYTES {
            return event.into();
        }
        let mut held = self.held.lock();
        held.retain(|_, event| event.strong_count() > 0);
        let entry = held.entry((at, event.len())).or_default();
        let event = entry.upgrade().unwrap_or_else(|| Arc::new(event));
        *entry = Arc::downgrade(&event);
        Bytes::from_owner(SharedEvent(event))
    }
}

impl AsRef<[u8]> for SharedEvent {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_shared_while_it_is_held() {
        let events = LargeEvents::default();
        let at = Revision::new(2, 0);
        let first = events.share(at, vec![7; MIN_SHARED_BYTES]);
        let second = events.share(at, vec![7; MIN_SHARED_BYTES]);
        let third = events.get(at, MIN_SHARED_BYTES).unwrap();
        assert_eq!([second.as_ptr(), third.as_ptr()], [first.as_ptr(); 2]);
        assert_eq!(events.get(at, MIN_SHARED_BYTES + 1), None);
        drop((first, second, third));
        assert_eq!(events.get(at, MIN_SHARED_BYTES), None);
    }
}
