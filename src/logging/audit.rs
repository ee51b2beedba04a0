//! The audit log's file, and the filter that selects calls for it.
//!
//! A dedicated thread writes the file, so callers never wait for the disk. A line is dropped if the
//! write fails or the queue is full. The server keeps running, counts the line in
//! `stele_audit_lines_lost_total` and logs an error. Callers format the lines.

use std::fmt::Display;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::outbox::Outbox;
use super::rotation::{RotatingFile, Rotation};
use crate::metrics;

/// Limit on queued lines: about one second of calls on a busy server.
const MAX_LINES: usize = 65_536;

/// Minimum time between two error messages about lost lines.
const TELL_INTERVAL: Duration = Duration::from_secs(10);

/// The classes of calls that can be selected for auditing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuditClass {
    /// Changes no data.
    Read,
    /// May change keys or leases.
    Write,
    /// Users, roles and logins.
    Auth,
    /// Members and maintenance.
    Admin,
}

impl AuditClass {
    /// The names used on the command line.
    pub const NAMES: [(&str, AuditClass); 4] = [
        ("read", AuditClass::Read),
        ("write", AuditClass::Write),
        ("auth", AuditClass::Auth),
        ("admin", AuditClass::Admin),
    ];
}

/// Which calls are logged, and where.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditSettings {
    pub path: PathBuf,
    pub rotation: Rotation,
    pub classes: Vec<AuditClass>,
    /// A call on keys is logged only if it touches one of these prefixes. Empty means all keys.
    pub prefixes: Vec<Vec<u8>>,
}

pub struct AuditLog {
    classes: Vec<AuditClass>,
    prefixes: Vec<Vec<u8>>,
    outbox: Outbox,
    losses: Arc<Losses>,
}

impl AuditLog {
    /// Opens the file for appending, and creates it if it is missing.
    pub fn open(settings: AuditSettings) -> io::Result<AuditLog> {
        let AuditSettings {
            path,
            rotation,
            classes,
            prefixes,
        } = settings;
        let mut file = RotatingFile::open(&path, rotation)?;
        let losses = Arc::default();
        let outbox = start(&losses, move |line| file.write_all(line.as_bytes()))?;
        Ok(AuditLog {
            classes,
            prefixes,
            outbox,
            losses,
        })
    }

    pub fn has_class(&self, class: AuditClass) -> bool {
        self.classes.contains(&class)
    }

    /// Whether calls are filtered by key prefix.
    pub fn asks_for_keys(&self) -> bool {
        !self.prefixes.is_empty()
    }

    /// Whether the range overlaps an audited prefix. As in etcd's API, an empty `range_end` means
    /// just `key`, and a single zero byte means all keys from `key` on.
    pub fn has_keys_in(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| {
            let begins_in_time = key.starts_with(prefix) || key < prefix.as_slice();
            match range_end {
                [] => key.starts_with(prefix),
                [0] => begins_in_time,
                end => begins_in_time && end > prefix.as_slice(),
            }
        })
    }

    /// Appends a newline and queues the line.
    pub fn write(&self, mut line: String) {
        line.push('\n');
        if !self.outbox.offer(line) {
            self.losses.add("the disk is too slow");
        }
    }
}

fn start(
    losses: &Arc<Losses>,
    mut write: impl FnMut(&str) -> io::Result<()> + Send + 'static,
) -> io::Result<Outbox> {
    let losses = Arc::clone(losses);
    Outbox::start(MAX_LINES, move |line| {
        if let Err(error) = write(line) {
            losses.add(error);
        }
    })
}

/// Counts lost lines and reports them at a limited rate.
#[derive(Default)]
struct Losses {
    told_at: Mutex<Option<Instant>>,
}

impl Losses {
    fn add(&self, reason: impl Display) {
        metrics::STELE_AUDIT_LINES_LOST_TOTAL.inc();
        let now = Instant::now();
        let mut told_at = self.told_at.lock();
        let is_silent = told_at.is_some_and(|told_at| now - told_at < TELL_INTERVAL);
        if !is_silent {
            *told_at = Some(now);
            drop(told_at);
            tracing::error!(%reason, "lines of the audit log are lost");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::mpsc::sync_channel;

    use super::*;

    fn settings(path: &Path) -> AuditSettings {
        AuditSettings {
            path: path.to_path_buf(),
            rotation: Rotation {
                max_bytes: 1 << 20,
                max_age: None,
                max_backups: None,
                compresses: false,
            },
            classes: vec![AuditClass::Write],
            prefixes: Vec::new(),
        }
    }

    fn log(outbox: Outbox, losses: Arc<Losses>) -> AuditLog {
        AuditLog {
            classes: Vec::new(),
            prefixes: Vec::new(),
            outbox,
            losses,
        }
    }

    fn lost() -> u64 {
        metrics::STELE_AUDIT_LINES_LOST_TOTAL.get()
    }

    /// Both cases share one test because the metric is global.
    #[test]
    fn lines_are_lost_and_counted_when_the_disk_is_slow_or_full() {
        let losses: Arc<Losses> = Arc::default();
        let (go, is_told) = sync_channel::<()>(0);
        let outbox = start(&losses, move |_| {
            let _ = is_told.recv();
            Ok(())
        });
        let slow = log(outbox.unwrap(), losses);
        let before = lost();
        for _ in 0..MAX_LINES + 10 {
            slow.write(String::new());
        }
        // The writer thread may already have taken one line.
        assert!((9..=10).contains(&(lost() - before)));
        drop(go);
        drop(slow);

        let before = lost();
        let full = AuditLog::open(settings(Path::new("/dev/full"))).unwrap();
        for _ in 0..3 {
            full.write("line".to_owned());
        }
        drop(full);
        assert_eq!(lost() - before, 3);
    }

    #[test]
    fn lines_are_appended() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        for line in ["one", "two"] {
            let log = AuditLog::open(settings(&path)).unwrap();
            log.write(line.to_owned());
        }
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "one\ntwo\n");
        let missing = dir.path().join("missing/audit.log");
        assert!(AuditLog::open(settings(&missing)).is_err());
    }

    #[test]
    fn calls_are_chosen_by_what_they_touch() {
        let mut log = log(start(&Arc::default(), |_| Ok(())).unwrap(), Arc::default());
        assert!(!log.asks_for_keys());
        log.prefixes = vec![b"b/".to_vec()];
        for (key, range_end) in [
            ("b/", ""),
            ("b/1", ""),
            ("a", "c"),
            ("a", "\0"),
            ("b/1", "b/2"),
        ] {
            assert!(
                log.has_keys_in(key.as_bytes(), range_end.as_bytes()),
                "{key}"
            );
        }
        for (key, range_end) in [("b", ""), ("c", ""), ("a", "b/"), ("b0", "\0"), ("b0", "c")] {
            assert!(
                !log.has_keys_in(key.as_bytes(), range_end.as_bytes()),
                "{key}"
            );
        }
    }
}
