//! A queue of log lines, and the thread that writes them in order.
//!
//! A full pipe or a stalled disk must not block the threads that log, because one of them sends
//! raft's heartbeats. But without any wait, an error that is logged just before the process dies
//! would be lost. So a caller waits until its line is written, for at most [`MAX_WAIT`]. After a
//! timeout, lines are queued without waiting. When the queue is full, new lines are dropped and
//! counted.

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// How long a caller waits for its line. Delaying a heartbeat this long is harmless.
const MAX_WAIT: Duration = Duration::from_millis(100);

/// Limit on the total size of the queued lines.
const MAX_BYTES: usize = 16 << 20;

/// The line that reports lost lines is shorter than this.
const MAX_REPORT_BYTES: usize = 1 << 10;

/// Dropping the outbox waits until all queued lines are written.
pub(super) struct Outbox {
    max_lines: usize,
    shared: Arc<OutboxQueue>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct OutboxQueue {
    state: Mutex<QueuedLines>,
    has_changed: Condvar,
}

#[derive(Default)]
struct QueuedLines {
    waiting: VecDeque<String>,
    waiting_bytes: usize,
    /// Total number of lines accepted so far.
    taken: u64,
    written: u64,
    lost: u64,
    /// True after a caller has timed out. Later callers skip the wait, until the writer thread
    /// completes a line.
    is_stuck: bool,
    is_closed: bool,
}

impl Outbox {
    /// Starts a thread that calls `write` for each line. `write` may block; up to `max_lines` are
    /// queued meanwhile.
    pub(super) fn start(
        max_lines: usize,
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
            max_lines,
            shared,
            thread: Some(thread.spawn(run)?),
        })
    }

    /// Queues a line without waiting. Returns false if the queue is full.
    pub(super) fn offer(&self, line: String) -> bool {
        self.enqueue(line).is_some()
    }

    /// Queues a line, and waits up to `MAX_WAIT` for it to be written.
    pub(super) fn send(&self, line: String) {
        let Some(number) = self.enqueue(line) else {
            return;
        };
        let (mut lines, changed) = (self.shared.state.lock(), &self.shared.has_changed);
        let is_pending = |lines: &mut QueuedLines| lines.written < number && !lines.is_stuck;
        changed.wait_while_for(&mut lines, is_pending, MAX_WAIT);
        lines.is_stuck |= lines.written < number;
    }

    /// Returns and resets the number of dropped lines. Returns 0 while the queue is full, because a
    /// log line that reports the loss would be dropped too.
    pub(super) fn take_lost(&self) -> u64 {
        let mut lines = self.shared.state.lock();
        match self.has_room(&lines, MAX_REPORT_BYTES) {
            true => std::mem::take(&mut lines.lost),
            false => 0,
        }
    }

    fn has_room(&self, lines: &QueuedLines, bytes: usize) -> bool {
        lines.waiting.len() < self.max_lines && lines.waiting_bytes + bytes <= MAX_BYTES
    }

    /// Queues a line and returns its sequence number, or `None` if the queue is full.
    fn enqueue(&self, line: String) -> Option<u64> {
        let mut lines = self.shared.state.lock();
        if !self.has_room(&lines, line.len()) {
            lines.lost += 1;
            return None;
        }
        lines.waiting_bytes += line.len();
        lines.waiting.push_back(line);
        lines.taken += 1;
        self.shared.has_changed.notify_all();
        Some(lines.taken)
    }
}

impl OutboxQueue {
    /// Waits for a line. Returns `None` once the queue is closed and empty.
    fn next(&self) -> Option<String> {
        let mut lines = self.state.lock();
        let is_idle = |lines: &mut QueuedLines| lines.waiting.is_empty() && !lines.is_closed;
        self.has_changed.wait_while(&mut lines, is_idle);
        let line = lines.waiting.pop_front()?;
        lines.waiting_bytes -= line.len();
        Some(line)
    }

    fn written(&self) {
        let mut lines = self.state.lock();
        lines.written += 1;
        lines.is_stuck = false;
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

    use super::*;

    const MAX_LINES: usize = 100;

    /// Creates an outbox whose writer waits before each line for a message from the returned
    /// sender.
    fn outbox() -> (Outbox, SyncSender<()>, Receiver<String>) {
        let (go, gate) = sync_channel(2 * MAX_LINES);
        let (read, lines) = sync_channel(2 * MAX_LINES);
        let outbox = Outbox::start(MAX_LINES, move |line| {
            let _ = gate.recv();
            let _ = read.send(line.to_owned());
        });
        (outbox.unwrap(), go, lines)
    }

    #[test]
    fn a_stalled_reader_does_not_block_callers() {
        let (outbox, go, lines) = outbox();
        for number in 0..MAX_LINES + 10 {
            outbox.send(number.to_string());
        }
        // The writer thread may already have taken one line.
        let lost = outbox.shared.state.lock().lost as usize;
        assert!((9..=10).contains(&lost), "{lost} lost");
        assert!([0, lost as u64].contains(&outbox.take_lost()));
        let kept = MAX_LINES + 10 - lost;
        for number in 0..kept {
            go.send(()).unwrap();
            assert_eq!(lines.recv().unwrap(), number.to_string());
        }
    }

    #[test]
    fn a_loss_is_not_reported_while_the_queue_has_too_many_bytes() {
        let (outbox, go, _lines) = outbox();
        // The writer thread takes the first line, and then waits.
        while outbox.offer("x".repeat(MAX_BYTES)) || outbox.shared.state.lock().taken < 2 {}
        assert_eq!(outbox.take_lost(), 0);
        drop(go);
    }

    #[test]
    fn queued_lines_are_written_on_drop() {
        let (outbox, go, lines) = outbox();
        drop(go);
        outbox.send("one".to_owned());
        outbox.send("two".to_owned());
        drop(outbox);
        assert_eq!(lines.iter().collect::<Vec<_>>(), ["one", "two"]);
    }
}
