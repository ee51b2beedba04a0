//! The audit log's file, and the filter that selects calls for it.
//!
//! A dedicated thread writes the file, so callers never wait for the disk. A line is dropped if the
//! write fails or the queue is full. The server keeps running, counts the line in
//! `stele_audit_lines_lost_total` and logs an error. Callers format the lines.

use std::borrow::Cow;
use std::fmt::Display;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use super::ending::MAX_EXIT_DELAY;
use super::escape_controls;
use super::outbox::Outbox;
use super::rotation::{RotatingFile, Rotation};
use crate::limits::LogLimit;
use crate::metrics;

/// Limit on queued lines: about one second of calls on a busy server.
const MAX_LINES: usize = 65_536;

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

/// Which calls are logged, and where.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditSettings {
    pub path: PathBuf,
    pub rotation: Rotation,
    pub classes: Vec<AuditClass>,
    /// A call on keys is logged only if it touches one of these prefixes. Empty means all keys.
    pub prefixes: Vec<Vec<u8>>,
}

pub(crate) struct AuditLog {
    settings: AuditSettings,
    outbox: Outbox,
    losses: Arc<Losses>,
}

impl AuditLog {
    /// Opens the file for appending, and creates it if it is missing.
    pub(crate) fn open(settings: AuditSettings) -> io::Result<AuditLog> {
        let file = RotatingFile::open(&settings.path, settings.rotation.clone())?;
        AuditLog::start(settings, file)
    }

    fn start(settings: AuditSettings, mut file: impl Write + Send + 'static) -> io::Result<Self> {
        let losses = Arc::new(Losses::default());
        let write_errors = losses.clone();
        // The file has only calls. `losses` reports the dropped ones in the server's log.
        let no_report = |_| String::new();
        let outbox = Outbox::start(MAX_LINES, no_report, move |line| {
            if let Err(error) = file.write_all(line.as_bytes()) {
                write_errors.add(error);
            }
        })?;
        Ok(AuditLog {
            settings,
            outbox,
            losses,
        })
    }

    pub(crate) fn has_class(&self, class: AuditClass) -> bool {
        self.settings.classes.contains(&class)
    }

    /// Whether calls are filtered by key prefix.
    pub(crate) fn asks_for_keys(&self) -> bool {
        !self.settings.prefixes.is_empty()
    }

    /// Whether the range overlaps an audited prefix. As in etcd's API, an empty `range_end` means
    /// just `key`, and a single zero byte means all keys from `key` on.
    pub(crate) fn has_keys_in(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.settings.prefixes.iter().any(|prefix| {
            let starts_before_end = key.starts_with(prefix) || key < prefix.as_slice();
            match range_end {
                [] => key.starts_with(prefix),
                [0] => starts_before_end,
                end => starts_before_end && end > prefix.as_slice(),
            }
        })
    }

    /// Appends a newline and queues the line.
    pub(crate) fn write(&self, mut line: String) {
        if let Cow::Owned(escaped) = escape_controls(&line) {
            line = escaped;
        }
        line.push('\n');
        if !self.outbox.offer(line) {
            self.losses.add("the disk is too slow");
        }
    }
}

/// Waits for the queued lines, but a blocked file must not keep the member from stopping.
impl Drop for AuditLog {
    fn drop(&mut self) {
        if self.outbox.flush(Instant::now() + MAX_EXIT_DELAY) {
            return;
        }
        let lines = self.outbox.abandon();
        metrics::STELE_AUDIT_LINES_LOST_TOTAL.inc_by(lines);
        tracing::error!(
            lines,
            "dropped the last audit log lines, because the file is blocked or too slow"
        );
    }
}

/// Counts lost lines and reports them at a limited rate.
#[derive(Default)]
struct Losses {
    report: LogLimit<10>,
}

impl Losses {
    fn add(&self, reason: impl Display) {
        metrics::STELE_AUDIT_LINES_LOST_TOTAL.inc();
        if self.report.is_due() {
            tracing::error!(%reason, "dropping audit log lines");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::sync::mpsc;
    use std::thread;
    use std::time::Duration;

    use super::*;
    use crate::config::tests::config;

    fn settings(path: impl Display) -> AuditSettings {
        config(&format!("--stele-audit-log={path}")).audit.unwrap()
    }

    /// The cases share one test because the metric is global.
    #[test]
    fn lines_are_lost_and_counted_when_the_disk_is_slow_full_or_blocked_at_a_stop() {
        let lost = || metrics::STELE_AUDIT_LINES_LOST_TOTAL.get();
        let (mut reader, pipe) = io::pipe().unwrap();
        let slow = AuditLog::start(settings("unused"), pipe).unwrap();
        // This line is larger than the pipe, so it blocks the writer thread.
        slow.write("x".repeat(2 << 20));
        reader.read_exact(&mut [0]).unwrap();
        let before = lost();
        for _ in 0..MAX_LINES + 10 {
            slow.write(String::new());
        }
        let dropped = lost() - before;
        drop((reader, slow));
        assert_eq!(dropped, 10);

        let before = lost();
        let full = AuditLog::open(settings("/dev/full")).unwrap();
        for _ in 0..3 {
            full.write("line".to_owned());
        }
        drop(full);
        assert_eq!(lost() - before, 3);

        let before = lost();
        let (_unread, pipe) = io::pipe().unwrap();
        let blocked = AuditLog::start(settings("unused"), pipe).unwrap();
        blocked.write("x".repeat(2 << 20));
        blocked.write("queued".to_owned());
        let (stopped, has_stopped) = mpsc::sync_channel(1);
        thread::spawn(move || {
            drop(blocked);
            stopped.send(())
        });
        has_stopped.recv_timeout(Duration::from_secs(120)).unwrap();
        assert_eq!(lost() - before, 2);
    }

    #[test]
    fn lines_are_appended() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        for line in ["one", "two"] {
            let log = AuditLog::open(settings(path.display())).unwrap();
            log.write(line.to_owned());
        }
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "one\ntwo\n");
        let missing = dir.path().join("missing/audit.log");
        assert!(AuditLog::open(settings(missing.display())).is_err());
    }

    #[test]
    fn a_line_has_no_raw_control_or_direction_characters() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let log = AuditLog::open(settings(file.path().display())).unwrap();
        log.write("a\u{9b}b\u{202e}c".to_owned());
        drop(log);

        let text = std::fs::read_to_string(&file).unwrap();
        assert_eq!(text, "a\\u009bb\\u202ec\n");
    }

    #[test]
    fn ranges_are_selected_if_they_overlap_a_prefix() {
        let mut log = AuditLog::start(settings("unused"), io::sink()).unwrap();
        assert!(!log.asks_for_keys());
        log.settings.prefixes = vec![b"b/".to_vec()];
        let overlaps = |key: &str, end: &str| log.has_keys_in(key.as_bytes(), end.as_bytes());
        assert!(overlaps("b/", "") && overlaps("b/1", ""));
        assert!(!overlaps("b", "") && !overlaps("c", ""));
        assert!(overlaps("a", "c") && overlaps("b/1", "b/2"));
        assert!(!overlaps("a", "b/") && !overlaps("b0", "c"));
        assert!(overlaps("a", "\0") && !overlaps("b0", "\0"));
    }
}
