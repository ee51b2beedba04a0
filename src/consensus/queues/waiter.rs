//! Callers that wait for the reply to a proposal, or at the read barrier.

use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::consensus::error::ProposeError;
use crate::consensus::replica::Cancellable;
use crate::machine::Reply;

/// How a proposal ends.
pub(in crate::consensus) type Outcome = Result<Reply, ProposeError>;

/// The caller of a proposal. Until it gets the reply, it holds a permit that counts against the
/// limit on commands in flight.
pub(in crate::consensus) struct Waiter {
    pub(in crate::consensus) reply: oneshot::Sender<Outcome>,
    /// See [`changes_data_only`](crate::machine::command::Body::changes_data_only).
    pub(in crate::consensus) changes_data_only: bool,
    pub(in crate::consensus) permit: Option<OwnedSemaphorePermit>,
}

impl Cancellable for Waiter {
    fn has_given_up(&self) -> bool {
        self.reply.is_closed()
    }
}

/// The caller of a linearizable read.
#[derive(Debug)]
pub(in crate::consensus) struct Reader(
    pub(in crate::consensus) oneshot::Sender<Result<(), ProposeError>>,
);

impl Reader {
    /// Lets the read proceed. Does nothing if the caller has given up.
    pub(in crate::consensus) fn answer(self) {
        let _ = self.0.send(Ok(()));
    }

    pub(in crate::consensus) fn fail(self, error: ProposeError) {
        let _ = self.0.send(Err(error));
    }
}

impl Cancellable for Reader {
    fn has_given_up(&self) -> bool {
        self.0.is_closed()
    }
}
