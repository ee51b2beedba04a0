//! Write requests, and the events that they must cause according to etcd's documentation.

use bytes::Bytes;
use stele::proto::client::mvccpb::Event;

use super::history::{History, delete, put};

#[derive(Clone, Debug)]
pub enum Intent {
    /// A put, a delete, or a txn of several puts and deletes on different keys.
    Write(Vec<Change>),
    /// Puts the key if its mod_revision still equals `seen`. If `seen` is 0, the key must not
    /// exist.
    Increment {
        key: Bytes,
        seen: i64,
        value: Bytes,
    },
    Grant {
        lease: i64,
    },
    Revoke {
        lease: i64,
    },
}

#[derive(Clone, Debug)]
pub enum Change {
    Put {
        key: Bytes,
        value: Bytes,
        lease: i64,
    },
    /// All keys from `key` up to `end`, or the one key when `end` is empty.
    Delete { key: Bytes, end: Bytes },
}

impl Intent {
    /// The events that the request causes. `after` is the store's revision when the request runs. A
    /// request without events creates no revision.
    pub fn events(&self, history: &History, after: i64) -> Vec<Event> {
        match self {
            Intent::Write(changes) => changes
                .iter()
                .flat_map(|change| change.events(history, after))
                .collect(),
            Intent::Increment { key, seen, value }
                if history.get(key, after).map_or(0, |kv| kv.mod_revision) == *seen =>
            {
                Change::put(key.clone(), value.clone(), 0).events(history, after)
            }
            Intent::Increment { .. } | Intent::Grant { .. } => Vec::new(),
            Intent::Revoke { lease } => {
                let attached = history.list(after).filter(|kv| kv.lease == *lease);
                attached.map(|kv| delete(kv.clone(), after + 1)).collect()
            }
        }
    }
}

impl Change {
    pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>, lease: i64) -> Change {
        let (key, value) = (key.into(), value.into());
        Change::Put { key, value, lease }
    }

    pub fn delete(key: impl Into<Bytes>, end: impl Into<Bytes>) -> Change {
        let (key, end) = (key.into(), end.into());
        Change::Delete { key, end }
    }

    fn events(&self, history: &History, after: i64) -> Vec<Event> {
        match self {
            Change::Put { key, value, lease } => {
                let previous = history.get(key, after).cloned();
                vec![put(previous, after + 1, key, value, *lease)]
            }
            Change::Delete { key, end } => history
                .range(key, end, after)
                .into_iter()
                .map(|kv| delete(kv.clone(), after + 1))
                .collect(),
        }
    }
}
