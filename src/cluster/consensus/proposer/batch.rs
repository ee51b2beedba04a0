//! Batches the proposals and read barriers of one task, and hands them to consensus together.
//!
//! A *read barrier* is the wait that makes a read linearizable. A *caller* is one proposal or read
//! barrier that waits for its reply. The *drive loop* is the loop that runs raft.
//!
//! A connection polls its calls inside [`ProposalBatch::collect`]. Their proposals and read
//! barriers are buffered until [`ProposalBatch::flush`] queues them all and wakes the drive loop
//! once. The barriers share one read index round, which begins after all of their requests have
//! arrived, so the reads stay linearizable. Timeouts use the connection's timer.
//!
//! Outside a batch, a caller is queued at once and has its own timer.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use tokio::time::{Instant, sleep_until};

use super::{Consensus, Proposal, ProposeError, Reader, Waiter};

thread_local! {
    /// This thread's current batch. It is set only while [`ProposalBatch::collect`] runs.
    static CURRENT: RefCell<Option<Box<Collected>>> = const { RefCell::new(None) };
}

/// Collects proposals and read barriers for one [`Consensus`].
pub(crate) struct ProposalBatch {
    consensus: Consensus,
    /// Moved into the thread-local `CURRENT` during [`ProposalBatch::collect`].
    collected: Option<Box<Collected>>,
}

struct Collected {
    callers: Callers,
    now: Instant,
    /// The earliest timeout of the call that is being polled.
    timeout: Option<Instant>,
    /// That call should fail now, if its client can safely repeat it.
    is_sent_away: bool,
}

/// Callers that are not queued for the drive loop yet.
#[derive(Default)]
pub(super) struct Callers {
    pub(super) proposals: Vec<Proposal<Waiter>>,
    pub(super) readers: Vec<Reader>,
}

impl ProposalBatch {
    pub(crate) fn new(consensus: Consensus) -> ProposalBatch {
        ProposalBatch {
            consensus,
            collected: None,
        }
    }

    /// Runs `poll`, which must poll one call and must not use another [`Consensus`]. Returns the
    /// call's earliest timeout, if any. The call must be polled again at that time.
    #[must_use]
    pub(crate) fn collect(&mut self, now: Instant, poll: impl FnOnce()) -> Option<Instant> {
        self.run(now, false, poll)
    }

    /// Like [`ProposalBatch::collect`]. A client's read, or a command that can be withdrawn, fails
    /// with `NoLeader` instead of waiting.
    #[must_use]
    pub(crate) fn redirect(&mut self, now: Instant, poll: impl FnOnce()) -> Option<Instant> {
        self.run(now, true, poll)
    }

    fn run(&mut self, now: Instant, is_sent_away: bool, poll: impl FnOnce()) -> Option<Instant> {
        let new = || {
            Box::new(Collected {
                callers: Callers::default(),
                now,
                timeout: None,
                is_sent_away,
            })
        };
        let collected = self.collected.get_or_insert_with(new);
        (collected.now, collected.is_sent_away) = (now, is_sent_away);
        CURRENT.set(self.collected.take());
        let guard = TakeBack(&mut self.collected);
        poll();
        drop(guard);
        self.collected.as_mut()?.timeout.take()
    }

    /// Hands the collected callers to consensus. Must be called before the task sleeps.
    pub(crate) fn flush(&mut self) {
        if let Some(collected) = &mut self.collected {
            self.consensus.enqueue(&mut collected.callers);
        }
    }
}

/// Takes the batch back out of `CURRENT`, even after a panic, so that other tasks do not see it.
struct TakeBack<'a>(&'a mut Option<Box<Collected>>);

impl Drop for TakeBack<'_> {
    fn drop(&mut self) {
        *self.0 = CURRENT.take();
    }
}

/// Like Tokio's `timeout_at`, but registers no timer inside a [`ProposalBatch`]. Returns `None` on
/// a timeout.
pub(crate) fn timeout_at<F: Future>(
    deadline: Instant,
    mut work: Pin<&mut F>,
) -> impl Future<Output = Option<F::Output>> {
    let mut timer = None;
    poll_fn(move |cx| {
        if let Poll::Ready(output) = work.as_mut().poll(cx) {
            return Poll::Ready(Some(output));
        }
        CURRENT.with_borrow_mut(|current| match current {
            Some(batch) if batch.now >= deadline => Poll::Ready(None),
            Some(batch) => {
                batch.timeout = Some(batch.timeout.map_or(deadline, |other| other.min(deadline)));
                Poll::Pending
            }
            None => {
                let timer = timer.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
                timer.as_mut().poll(cx).map(|()| None)
            }
        })
    })
}

/// Waits for `work`. Fails with `NoLeader` if the call is sent away and `withdraw` succeeds.
pub(super) fn unless_sent_away<T>(
    mut work: Pin<&mut impl Future<Output = Result<T, ProposeError>>>,
    withdraw: impl Fn() -> bool,
) -> impl Future<Output = Result<T, ProposeError>> {
    let is_sent_away =
        || CURRENT.with_borrow(|batch| batch.as_ref().is_some_and(|batch| batch.is_sent_away));
    poll_fn(move |cx| match work.as_mut().poll(cx) {
        Poll::Pending if is_sent_away() && withdraw() => Poll::Ready(Err(ProposeError::NoLeader)),
        polled => polled,
    })
}

/// The current time. Inside a batch this is the batch's cached time, which saves a clock read.
pub(super) fn now() -> Instant {
    CURRENT.with_borrow(|current| {
        current
            .as_ref()
            .map_or_else(Instant::now, |batch| batch.now)
    })
}

/// Adds a caller to the current batch. Outside a batch, queues the caller at once.
pub(super) fn add(consensus: &Consensus, push: impl FnOnce(&mut Callers)) {
    CURRENT.with_borrow_mut(|current| match current {
        Some(batch) => push(&mut batch.callers),
        None => {
            let mut callers = Callers::default();
            push(&mut callers);
            consensus.enqueue(&mut callers);
        }
    });
}
