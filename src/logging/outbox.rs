//! A queue of log lines, and the thread that writes them in order.
//!
//! A full pipe or a stalled disk must not block the threads that log, because one of them sends
//! raft's heartbeats. But the process may be about to die from the error that it logs. So a caller
//! waits until its line is written, for at most [`PATIENCE`]. After a timeout, lines are queued
//! without waiting. When the queue is full, they are dropped and counted.

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// How long a caller waits for its line. Delaying a heartbeat this long is harmless.
const PATIENCE: Duration = Duration::from_millis(100);

/// Limit on the total size of the queued lines.
const MAX_BYTES: usize = 16 << 20;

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
    /// A caller has timed out. Later callers do not wait until a line has been written again.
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
        let is_taken = self.shared.state.lock().take(line, self.max_lines);
        self.shared.has_changed.notify_all();
        is_taken
    }

    pub(super) fn send(&self, line: String) {
        let mut lines = self.shared.state.lock();
        if !lines.take(line, self.max_lines) {
            return;
        }
        let number = lines.taken;
        self.shared.has_changed.notify_all();
        let deadline = Instant::now() + PATIENCE;
        while lines.written < number && !lines.is_stuck {
            let waited = self.shared.has_changed.wait_until(&mut lines, deadline);
            if waited.timed_out() && lines.written < number {
                lines.is_stuck = true;
            }
        }
    }

    /// Returns and resets the number of dropped lines. Returns 0 while the queue is full, because
    /// the report would be dropped too.
    pub(super) fn take_lost(&self) -> u64 {
        let mut lines = self.shared.state.lock();
        match lines.waiting.len() < self.max_lines {
            true => std::mem::take(&mut lines.lost),
            false => 0,
        }
    }
}

impl QueuedLines {
    fn take(&mut self, line: String, max_lines: usize) -> bool {
        let bytes = self.waiting_bytes + line.len();
        if self.waiting.len() >= max_lines || bytes > MAX_BYTES {
            self.lost += 1;
            return false;
        }
        self.waiting_bytes = bytes;
        self.waiting.push_back(line);
        self.taken += 1;
        true
    }
}

impl OutboxQueue {
    /// Waits for a line. Returns `None` once the queue is closed and empty.
    fn next(&self) -> Option<String> {
        let mut lines = self.state.lock();
        loop {
            if let Some(line) = lines.waiting.pop_front() {
                lines.waiting_bytes -= line.len();
                return Some(line);
            }
            if lines.is_closed {
                return None;
            }
            self.has_changed.wait(&mut lines);
        }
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
            // A panic was reported by the panic hook.
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

    use super::*;

    const MAX_LINES: usize = 100;

    /// An outbox that writes one line for each message on the returned sender.
    fn outbox() -> (Outbox, SyncSender<()>, Receiver<String>) {
        let (go, is_told) = sync_channel(2 * MAX_LINES);
        let (read, lines) = sync_channel(2 * MAX_LINES);
        let outbox = Outbox::start(MAX_LINES, move |line| {
            let _ = is_told.recv();
            let _ = read.send(line.to_owned());
        });
        (outbox.unwrap(), go, lines)
    }

    #[test]
    fn a_reader_that_stops_holds_up_nobody_for_long() {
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
    fn what_is_queued_is_written_at_the_end() {
        let (outbox, go, lines) = outbox();
        for _ in 0..3 {
            go.send(()).unwrap();
        }
        outbox.send("one".to_owned());
        outbox.send("two".to_owned());
        drop(outbox);
        assert_eq!(lines.iter().collect::<Vec<_>>(), ["one", "two"]);
    }
}
