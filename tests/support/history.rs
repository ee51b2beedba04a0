//! The store at every revision, rebuilt from its events. It shares no code with the server.
//!
//! A history accepts only consistent events: no revision is missing, and each event's create
//! revision, version and previous value follow from the earlier events.

use std::collections::BTreeMap;

use bytes::Bytes;
use stele::proto::client::mvccpb::event::EventType;
use stele::proto::client::mvccpb::{Event, KeyValue};

#[derive(Clone, Debug, Default)]
pub struct History {
    /// The events of revisions 2, 3 and so on. An empty store is at revision 1.
    revisions: Vec<Vec<Event>>,
    by_key: BTreeMap<Bytes, Vec<Event>>,
}

impl History {
    /// Validates and appends the next revision. Fills in missing previous values.
    pub fn push(&mut self, mut events: Vec<Event>) -> Result<(), String> {
        let revision = self.last() + 1;
        for event in &mut events {
            let previous = self.get(key_of(event), revision).cloned();
            event.prev_kv = event.prev_kv.take().or(previous.clone());
            let expected = match &event.kv {
                Some(kv) if is_put(event) => {
                    Some(put(previous, revision, &kv.key, &kv.value, kv.lease))
                }
                _ => previous.map(|previous| delete(previous, revision)),
            };
            if expected.as_ref() != Some(event) {
                return Err(format!(
                    "revision {revision} has {event:?}, not {expected:?}"
                ));
            }
            let of_key = self.by_key.entry(key_of(event).clone()).or_default();
            of_key.push(event.clone());
        }
        self.revisions.push(events);
        Ok(())
    }

    pub fn last(&self) -> i64 {
        1 + self.revisions.len() as i64
    }

    pub fn revisions(&self) -> impl Iterator<Item = (i64, &[Event])> {
        (2..).zip(self.revisions.iter().map(Vec::as_slice))
    }

    /// Returns the events of a revision, or none if the revision does not exist.
    pub fn events(&self, revision: i64) -> &[Event] {
        let index = usize::try_from(revision - 2).unwrap_or(usize::MAX);
        self.revisions.get(index).map_or(&[], Vec::as_slice)
    }

    pub fn get(&self, key: &[u8], revision: i64) -> Option<&KeyValue> {
        let events = self.by_key.get(key)?;
        let count = events.partition_point(|event| revision_of(event) <= revision);
        let event = events[..count].last()?;
        event.kv.as_ref().filter(|_| is_put(event))
    }

    /// All live keys at `revision`, in order.
    pub fn list(&self, revision: i64) -> impl Iterator<Item = &KeyValue> {
        let keys = self.by_key.keys();
        keys.filter_map(move |key| self.get(key, revision))
    }

    /// Like [`History::list`], for the keys that [`is_in_range`] selects.
    pub fn range(&self, first: &[u8], end: &[u8], revision: i64) -> Vec<&KeyValue> {
        let keys = self.by_key.range(Bytes::copy_from_slice(first)..);
        keys.take_while(|(key, _)| is_in_range(key, first, end))
            .filter_map(|(key, _)| self.get(key, revision))
            .collect()
    }
}

/// The event of a put.
pub fn put(
    prev_kv: Option<KeyValue>,
    revision: i64,
    key: &Bytes,
    value: &Bytes,
    lease: i64,
) -> Event {
    let kv = KeyValue {
        key: key.clone(),
        value: value.clone(),
        create_revision: prev_kv.as_ref().map_or(revision, |kv| kv.create_revision),
        mod_revision: revision,
        version: prev_kv.as_ref().map_or(0, |kv| kv.version) + 1,
        lease,
    };
    Event {
        r#type: EventType::Put.into(),
        kv: Some(kv),
        prev_kv,
    }
}

/// The event of a deletion.
pub fn delete(previous: KeyValue, revision: i64) -> Event {
    let kv = KeyValue {
        key: previous.key.clone(),
        mod_revision: revision,
        ..KeyValue::default()
    };
    Event {
        r#type: EventType::Delete.into(),
        kv: Some(kv),
        prev_kv: Some(previous),
    }
}

pub fn is_put(event: &Event) -> bool {
    event.r#type == i32::from(EventType::Put)
}

pub fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

pub fn key_of(event: &Event) -> &Bytes {
    &event.kv.as_ref().expect("an event has a key").key
}

/// As in etcd's API, an empty `end` selects the single key `first`, and an `end` of one zero byte
/// means that the range has no upper bound.
pub fn is_in_range(key: &[u8], first: &[u8], end: &[u8]) -> bool {
    match end {
        [] => key == first,
        [0] => first <= key,
        end => first <= key && key < end,
    }
}
