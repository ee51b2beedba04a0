//! Writes to stderr through an [`Outbox`], so that a full pipe blocks neither the members nor the cleanup.

use std::io::{self, Write as _};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::limits::tasks;
use crate::logging::Outbox;

/// Enough for a burst of warnings, in about a megabyte. Further texts are dropped and counted.
const MAX_WAITING_TEXTS: usize = 4096;

/// How long to wait for a slow reader. After that, stderr is blocked and cannot take a report.
const READER_LIMIT: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(super) struct Stderr(Arc<Outbox>);

impl Stderr {
    /// The future waits a short time until all clones are dropped and their texts are written.
    pub(super) fn start() -> io::Result<(Stderr, impl Future<Output = ()>)> {
        let (running, ended) = oneshot::channel::<()>();
        let mut outbox = Outbox::start(MAX_WAITING_TEXTS, loss_report, move |text| {
            let _dropped_with_the_thread = &running;
            // There is nowhere left to report a write error.
            let _ = io::stderr().write_all(text.as_bytes());
        })?;
        outbox.detach();
        let written = async { _ = timeout(READER_LIMIT, ended).await };
        Ok((Stderr(Arc::new(outbox)), written))
    }

    /// Prints an error or the summary, for which a flood leaves room.
    pub(super) fn print(&self, text: String) {
        self.0.report_loss_first();
        self.0.offer_error(text);
    }

    /// Prints a text that can come in floods.
    pub(super) fn print_if_room(&self, text: String) {
        self.0.offer(text);
    }

    /// Prints the text, and waits a short time until it is written.
    pub(super) async fn print_and_wait(&self, text: String) {
        self.print(text);
        let outbox = self.0.clone();
        let flushing = tasks::spawn_blocking(move || outbox.flush(Instant::now() + READER_LIMIT));
        flushing.await.expect("a flush does not panic");
    }
}

fn loss_report(lost: u64) -> String {
    format!("dropped {lost} lines, because stderr was not read\n")
}
