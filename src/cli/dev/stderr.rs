//! Writes to stderr from a thread, so that a full pipe blocks neither the members nor the cleanup.

use std::io::{self, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

/// Enough for a burst of warnings, in about a megabyte. Further texts are dropped and counted.
const MAX_WAITING_TEXTS: usize = 4096;

/// The supervisor itself prints a few lines for each member.
const RESERVED_TEXTS: usize = 64;

/// How long to wait for a slow reader of stderr.
const READER_LIMIT: Duration = Duration::from_secs(2);

struct QueuedText {
    text: String,
    /// The thread drops this sender when it has written the text.
    written: Option<oneshot::Sender<()>>,
}

#[derive(Clone)]
pub(super) struct Stderr {
    texts: mpsc::Sender<QueuedText>,
    dropped: Arc<AtomicU64>,
}

impl Stderr {
    /// The future waits a short time until all clones are dropped and their texts are written.
    pub(super) fn start() -> io::Result<(Stderr, impl Future<Output = ()>)> {
        let (texts, mut waiting) = mpsc::channel::<QueuedText>(MAX_WAITING_TEXTS);
        let dropped = Arc::new(AtomicU64::new(0));
        let stderr = Stderr {
            texts,
            dropped: dropped.clone(),
        };
        let (running, ended) = oneshot::channel();
        std::thread::Builder::new().spawn(move || {
            while let Some(QueuedText { mut text, written }) = waiting.blocking_recv() {
                if waiting.is_empty()
                    && let count @ 1.. = dropped.swap(0, Ordering::Relaxed)
                {
                    text += &format!("dropped {count} lines, because stderr was not read\n");
                }
                // There is nowhere left to report a write error.
                let _ = io::stderr().write_all(text.as_bytes());
                drop(written);
            }
            drop(running);
        })?;
        Ok((stderr, wait_for_reader(ended)))
    }

    pub(super) fn print(&self, text: String) {
        self.queue(text, None);
    }

    /// Prints a text that can come in floods. Drops it if the queue is nearly full, to leave room
    /// for errors and the summary.
    pub(super) fn print_if_room(&self, text: String) {
        if self.texts.capacity() > RESERVED_TEXTS {
            self.print(text);
        } else {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Prints the text, and waits a short time until it is written.
    pub(super) async fn print_and_wait(&self, text: String) {
        let (writing, written) = oneshot::channel();
        self.queue(text, Some(writing));
        wait_for_reader(written).await;
    }

    fn queue(&self, text: String, written: Option<oneshot::Sender<()>>) {
        if self.texts.try_send(QueuedText { text, written }).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

async fn wait_for_reader(done: oneshot::Receiver<()>) {
    // After a timeout, stderr is blocked and cannot take a report of that.
    let _ = tokio::time::timeout(READER_LIMIT, done).await;
}
