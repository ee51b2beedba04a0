//! Callers that wait for consensus: for the outcome of a command, or until a
//! read sees all that was acknowledged before it.

use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::consensus::error::ProposeError;
use crate::consensus::replica::Caller;
use crate::machine::Reply;

/// How a proposal ends.
pub(in crate::consensus) type Outcome = Result<Reply, ProposeError>;

/// The caller behind a proposal, and the room it takes until it is answered.
pub(in crate::consensus) struct Waiter {
    pub(in crate::consensus) reply: oneshot::Sender<Outcome>,
    /// Of the command: see [`changes_data_only`](crate::machine::command::Command::changes_data_only).
    pub(in crate::consensus) changes_data_only: bool,
    pub(in crate::consensus) permit: Option<OwnedSemaphorePermit>,
}

impl Caller for Waiter {
    fn has_given_up(&self) -> bool {
        self.reply.is_closed()
    }
}

/// The caller behind a linearizable read.
#[derive(Debug)]
pub(in crate::consensus) struct Reader(
    pub(in crate::consensus) oneshot::Sender<Result<(), ProposeError>>,
);

impl Reader {
    /// A caller that has given up is gone.
    pub(in crate::consensus) fn answer(self) {
        let _ = self.0.send(Ok(()));
    }

    pub(in crate::consensus) fn fail(self, error: ProposeError) {
        let _ = self.0.send(Err(error));
    }
}

impl Caller for Reader {
    fn has_given_up(&self) -> bool {
        self.0.is_closed()
    }
}
