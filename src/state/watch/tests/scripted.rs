//! A real store whose commits a test publishes when it likes, and a copy of its whole history.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tempfile::TempDir;

use crate::state::mvcc::{EventKind, EventsRequest, ReadError, RevisionEvents, Store, Writer};
use crate::state::storage::{self, Engine};
use crate::state::watch::Hub;
use crate::state::watch::source::{EventLog, EventSource};

/// The first revision with events.
pub(super) const FIRST: i64 = 2;

#[derive(Clone)]
pub(super) struct Scripted {
    pub(super) store: Store,
    /// Dropped last, because it has the directory.
    script: Arc<Mutex<Script>>,
}

pub(super) struct Script {
    /// Element `i` is revision `FIRST + i`, with previous values. A compaction removes nothing from
    /// this list, so every response can be checked against the full history.
    pub(super) log: Vec<RevisionEvents>,
    pub(super) compacted: i64,
    /// The length of the values of further puts.
    pub(super) value_bytes: usize,
    /// Runs before the next read of history, to simulate activity in the middle of a turn of the
    /// catch-up thread.
    pub(super) interrupt: Option<Box<dyn FnOnce() + Send>>,
    unpublished: Vec<RevisionEvents>,
    writer: Writer,
    applied: u64,
    _dir: TempDir,
}

impl Default for Scripted {
    fn default() -> Scripted {
        let dir = TempDir::new().unwrap();
        let settings = storage::Settings {
            is_stepped: true,
            ..storage::Settings::default()
        };
        let engine = Engine::open(dir.path(), &settings).unwrap();
        let (store, writer) = Store::open(Arc::new(engine)).unwrap();
        let script = Script {
            log: Vec::new(),
            compacted: 0,
            value_bytes: 0,
            interrupt: None,
            unpublished: Vec::new(),
            writer,
            applied: 0,
            _dir: dir,
        };
        let script = Arc::new(Mutex::new(script));
        Scripted { store, script }
    }
}

impl Scripted {
    pub(super) fn lock(&self) -> MutexGuard<'_, Script> {
        self.script.lock()
    }

    /// Commits these changes as one revision, without publishing it. Deleting a missing key changes
    /// nothing. Returns the store's revision.
    pub(super) fn commit(&self, changes: &[(&str, EventKind)]) -> i64 {
        let mut script = self.lock();
        let value = Bytes::from(vec![b'v'; script.value_bytes]);
        let mut staged = script.writer.begin();
        for (key, kind) in changes {
            let key = Bytes::copy_from_slice(key.as_bytes());
            match kind {
                EventKind::Put => _ = staged.put(key, value.clone(), 0).unwrap(),
                EventKind::Delete => _ = staged.delete_range(&key, b"", |_| ()).unwrap(),
            }
        }
        staged.finish();
        script.write();

        let request = EventsRequest::all(FIRST + script.log.len() as i64, 1, usize::MAX);
        script
            .log
            .extend(self.store.events(&request).unwrap().revisions);
        self.store.revision()
    }

    /// Commits puts of the key `a` that are never published, like those in a snapshot.
    pub(super) fn skip(&self, puts: usize) {
        for _ in 0..puts {
            self.commit(&[("a", EventKind::Put)]);
        }
        self.lock().unpublished.clear();
    }

    pub(super) fn publish(&self, hub: &Hub) {
        // Publishing a compaction opens a view, and must not be interrupted by another write.
        let interrupt = self.lock().interrupt.take();
        let revisions = std::mem::take(&mut self.lock().unpublished);
        hub.publish(&revisions);
        self.lock().interrupt = interrupt;
    }

    /// Commits and publishes one put of `key`.
    pub(super) fn put(&self, hub: &Hub, key: &str) -> i64 {
        let revision = self.commit(&[(key, EventKind::Put)]);
        self.publish(hub);
        revision
    }

    /// Commits a compaction, publishes it, and then removes the history, as the apply thread does.
    pub(super) fn compact(&self, hub: &Hub, revision: i64) {
        let mut script = self.lock();
        if revision <= script.compacted {
            return;
        }
        script.compacted = revision;
        script.writer.compact(revision).unwrap();
        script.write();
        drop(script);

        self.publish(hub);
        while self.lock().writer.compaction_step(100).unwrap() {}
    }
}

impl Script {
    fn write(&mut self) {
        self.applied += 1;
        let revisions = self.writer.commit(self.applied, 1).unwrap();
        self.unpublished.extend(revisions);
    }
}

impl EventSource for Scripted {
    fn revision(&self) -> i64 {
        self.store.revision()
    }

    fn compacted_revision(&self) -> i64 {
        self.store.compacted_revision()
    }

    fn written_bytes(&self) -> u64 {
        self.store.written_bytes()
    }

    fn previous_wanted(&self) -> Arc<AtomicUsize> {
        self.store.previous_wanted()
    }

    fn open_log(&self) -> Result<Arc<dyn EventLog>, ReadError> {
        let interrupt = self.lock().interrupt.take();
        if let Some(interrupt) = interrupt {
            interrupt();
        }
        self.store.open_log()
    }
}
