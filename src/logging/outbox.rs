//! A queue of log lines, and the thread that writes them in order.
//!
//! *No thread waits for its line.* A full pipe or a stalled disk would block raft's heartbeats. And on
//! a busy host, even a short wait costs a connection its core, which makes further calls slow, and
//! these log too. When the queue is full, new lines are dropped and counted. Errors have further room,
//! so that a flood of warnings cannot hide why the process has ended.

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use parking_lot::{Condvar, Mutex};

/// Errors may exceed the limits by one part in this many.
const ERROR_SHARE: usize = 8;

/// Limit on the total size of the queued lines.
const MAX_BYTES: usize = 16 << 20;

/// Enough for the lines of a shutdown, without which the end of the log would look like a kill.
const LAST_LINES: usize = 16;

/// Dropping the outbox waits until all queued lines are written, unless it was detached or abandoned.
pub(crate) struct Outbox {
    limits: QueueLimits,
    report: Box<dyn Fn(u64) -> String + Send + Sync>,
    shared: Arc<OutboxQueue>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Clone, Copy)]
struct QueueLimits {
    lines: usize,
    bytes: usize,
}

#[derive(Default)]
struct OutboxQueue {
    state: Mutex<QueuedLines>,
    has_changed: Condvar,
}

struct QueuedLine {
    text: String,
    is_error: bool,
    /// The number of dropped lines that the text reports.
    reported: u64,
}

#[derive(Default)]
struct QueuedLines {
    waiting: VecDeque<QueuedLine>,
    waiting_bytes: usize,
    /// Total number of lines accepted so far.
    taken: u64,
    /// How many of them have been written, or dropped from the queue.
    written: u64,
    lost: u64,
    is_closed: bool,
}

impl Outbox {
    /// Starts a thread that calls `write` for each line. `write` may block; up to `max_lines` are
    /// queued meanwhile. `report` makes the text that stands for a number of dropped lines.
    pub(crate) fn start(
        max_lines: usize,
        report: impl Fn(u64) -> String + Send + Sync + 'static,
        mut write: impl FnMut(&str) + Send + 'static,
    ) -> std::io::Result<Outbox> {
        let shared: Arc<OutboxQueue> = Arc::default();
        let queue = shared.clone();
        let run = move || {
            while let Some(line) = queue.next() {
                write(&line);
                queue.written();
            }
        };
        let thread = std::thread::Builder::new().name("stele-lines".into());
        Ok(Outbox {
            limits: QueueLimits {
                lines: max_lines,
                bytes: MAX_BYTES,
            },
            report: Box::new(report),
            shared,
            thread: Some(thread.spawn(run)?),
        })
    }

    /// After this, dropping the outbox does not wait. The thread still writes the queued lines.
    pub(crate) fn detach(&mut self) {
        self.thread = None;
    }

    /// Queues a line without waiting. Returns false if the queue is full.
    pub(crate) fn offer(&self, text: String) -> bool {
        let line = QueuedLine {
            text,
            is_error: false,
            reported: 0,
        };
        self.enqueue(line, self.limits)
    }

    /// Like [`Outbox::offer`], but also uses the room that is kept for errors.
    pub(crate) fn offer_error(&self, text: String) -> bool {
        let limits = QueueLimits {
            lines: self.limits.lines + self.limits.lines / ERROR_SHARE,
            bytes: self.limits.bytes + self.limits.bytes / ERROR_SHARE,
        };
        let line = QueuedLine {
            text,
            is_error: true,
            reported: 0,
        };
        self.enqueue(line, limits)
    }

    /// Waits until the lines that are queued now are written. Returns false at the deadline.
    pub(crate) fn flush(&self, deadline: Instant) -> bool {
        let mut lines = self.shared.state.lock();
        let taken = lines.taken;
        let changed = &self.shared.has_changed;
        changed.wait_while_until(&mut lines, |lines| lines.written < taken, deadline);
        lines.written >= taken
    }

    /// Drops the queued lines except for the errors and the last few, and counts them as lost.
    pub(super) fn shorten(&self) {
        let mut lines = self.shared.state.lock();
        let queued = lines.waiting.len();
        let last_lines = lines.waiting.split_off(queued.saturating_sub(LAST_LINES));
        let dropped = lines.waiting.iter().filter(|line| !line.is_error);
        let unreported: u64 = dropped.map(|line| line.reported).sum();
        lines.waiting.retain(|line| line.is_error);
        lines.waiting.extend(last_lines);
        lines.waiting_bytes = lines.waiting.iter().map(|line| line.text.len()).sum();

        let dropped = (queued - lines.waiting.len()) as u64;
        lines.written += dropped;
        lines.lost += dropped + unreported;
    }

    /// If lines were dropped, queues their report. It goes first, so that a slow reader gets it,
    /// and the last line still says why the process ends.
    pub(crate) fn report_loss_first(&self) {
        let lost = std::mem::take(&mut self.shared.state.lock().lost);
        if lost == 0 {
            return;
        }
        // It counts as an error, because the end may shorten the queue again after a panic.
        let line = QueuedLine {
            text: (self.report)(lost),
            is_error: true,
            reported: lost,
        };

        let mut lines = self.shared.state.lock();
        lines.waiting_bytes += line.text.len();
        lines.waiting.push_front(line);
        lines.taken += 1;
        drop(lines);

        self.shared.has_changed.notify_all();
    }

    /// Drops the queued lines, and leaves the thread to end when its write returns. Returns the
    /// number of lines that are not completely written.
    pub(super) fn abandon(&mut self) -> u64 {
        self.detach();
        let mut lines = self.shared.state.lock();
        lines.waiting.clear();
        lines.waiting_bytes = 0;
        lines.taken - lines.written
    }

    fn enqueue(&self, mut line: QueuedLine, limits: QueueLimits) -> bool {
        let mut lines = self.shared.state.lock();
        if !lines.has_room(line.text.len(), limits) {
            lines.lost += 1;
            return false;
        }
        // In a slot of its own, a report would take the room of each line in a flood.
        line.reported = std::mem::take(&mut lines.lost);
        if line.reported > 0 {
            line.text.insert_str(0, &(self.report)(line.reported));
        }
        lines.waiting_bytes += line.text.len();
        lines.waiting.push_back(line);
        lines.taken += 1;
        drop(lines);

        self.shared.has_changed.notify_all();
        true
    }
}

impl QueuedLines {
    fn has_room(&self, bytes: usize, limits: QueueLimits) -> bool {
        self.waiting.len() < limits.lines && self.waiting_bytes + bytes <= limits.bytes
    }
}

impl OutboxQueue {
    /// Waits for a line. Returns `None` once the queue is closed and empty.
    fn next(&self) -> Option<String> {
        let mut lines = self.state.lock();
        let is_idle = |lines: &mut QueuedLines| lines.waiting.is_empty() && !lines.is_closed;
        self.has_changed.wait_while(&mut lines, is_idle);
        let line = lines.waiting.pop_front()?;
        lines.waiting_bytes -= line.text.len();
        Some(line.text)
    }

    fn written(&self) {
        self.state.lock().written += 1;
        self.has_changed.notify_all();
    }
}

impl Drop for Outbox {
    fn drop(&mut self) {
        self.shared.state.lock().is_closed = true;
        self.shared.has_changed.notify_all();
        if let Some(thread) = self.thread.take() {
            // If the thread has panicked, the panic hook has already reported it.
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
    use std::time::Duration;

    use super::*;
    use crate::logging::ending::flush_or_shorten;

    const MAX_LINES: usize = 100;

    /// Creates an outbox whose writer waits before each line for a message from the returned
    /// sender.
    fn outbox() -> (Outbox, SyncSender<()>, Receiver<String>) {
        let (go, gate) = sync_channel(2 * MAX_LINES);
        let (read, lines) = sync_channel(2 * MAX_LINES);
        let report = |lost| format!("{lost} lost;");
        let outbox = Outbox::start(MAX_LINES, report, move |line| {
            let _ = gate.recv();
            let _ = read.send(line.to_owned());
        });
        (outbox.unwrap(), go, lines)
    }

    #[test]
    fn a_stalled_reader_does_not_block_callers() {
        let (outbox, go, lines) = outbox();
        for number in 0..MAX_LINES + 10 {
            outbox.offer(number.to_string());
        }
        // The writer thread may already have taken one line.
        let lost = outbox.shared.state.lock().lost as usize;
        assert!((9..=10).contains(&lost), "{lost} lost");
        let kept = MAX_LINES + 10 - lost;
        for number in 0..kept {
            go.send(()).unwrap();
            assert_eq!(lines.recv().unwrap(), number.to_string());
        }
    }

    #[test]
    fn a_slow_reader_gets_lines_between_the_reports_of_a_flood() {
        let (outbox, go, lines) = outbox();
        // The writer thread takes the first line, and then waits. Each of these lines fills the queue.
        let long = "x".repeat(MAX_BYTES);
        assert!(outbox.offer(long.clone()));
        while !outbox.shared.state.lock().waiting.is_empty() {}
        assert!(outbox.offer(long.clone()));
        for _ in 0..3 {
            assert!(!outbox.offer("dropped".to_owned()));
        }

        drop(go);
        assert!(outbox.flush(Instant::now() + Duration::from_secs(120)));
        assert!(outbox.offer(long.clone()));
        drop(outbox);
        let written: Vec<_> = lines.iter().collect();
        assert!(written == [long.clone(), long.clone(), format!("3 lost;{long}")]);
    }

    #[test]
    fn an_error_follows_a_flood_and_a_flush_waits_for_it() {
        let (outbox, go, lines) = outbox();
        while outbox.offer("warning".to_owned()) {}
        for error in ["first", "last"] {
            assert!(outbox.offer_error(error.to_owned()));
        }
        outbox.flush(Instant::now());
        assert_eq!(lines.try_iter().count(), 0);

        drop(go);
        outbox.flush(Instant::now() + Duration::from_secs(120));
        assert_eq!(lines.try_iter().last().unwrap(), "last");
    }

    #[test]
    fn a_slow_reader_gets_the_errors_the_last_lines_and_the_number_of_the_others() {
        let (outbox, go, lines) = outbox();
        for error in ["first", "last"] {
            outbox.offer_error(error.to_owned());
            for _ in 0..MAX_LINES / 4 {
                outbox.offer("warning".to_owned());
            }
        }
        outbox.offer("stopped".to_owned());

        let outboxes = [outbox];
        flush_or_shorten(&outboxes, Duration::ZERO, Duration::ZERO);
        drop(go);
        assert!(outboxes[0].flush(Instant::now() + Duration::from_secs(120)));

        let mut written: Vec<_> = lines.try_iter().collect();
        assert_eq!(written.len(), 3 + LAST_LINES);
        // The writer thread may already have taken the first line.
        let report = written.remove(usize::from(written[0] == "first"));
        let lost = MAX_LINES / 2 + 1 - LAST_LINES;
        assert_eq!(report, format!("{lost} lost;"));
        written.dedup();
        assert_eq!(written, ["first", "last", "warning", "stopped"]);
    }

    #[test]
    fn the_losses_of_a_dropped_report_are_reported_again() {
        let (outbox, go, lines) = outbox();
        outbox.offer("first".to_owned());
        while !outbox.shared.state.lock().waiting.is_empty() {}
        assert!(!outbox.offer("x".repeat(MAX_BYTES + 1)));
        for _ in 0..=LAST_LINES {
            outbox.offer("warning".to_owned());
        }

        let outboxes = [outbox];
        flush_or_shorten(&outboxes, Duration::ZERO, Duration::ZERO);
        drop(go);
        assert_eq!(lines.iter().nth(1).unwrap(), "2 lost;");
    }

    #[test]
    fn queued_lines_are_written_on_drop() {
        let (outbox, go, lines) = outbox();
        drop(go);
        outbox.offer("one".to_owned());
        outbox.offer("two".to_owned());
        drop(outbox);
        assert_eq!(lines.iter().collect::<Vec<_>>(), ["one", "two"]);
    }
}
