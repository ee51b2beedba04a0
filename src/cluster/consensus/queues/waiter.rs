//! Callers that wait for the reply to a proposal, or at the read barrier.

use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::cluster::consensus::error::ProposeError;
use crate::cluster::consensus::replica::Cancellable;
use crate::cluster::consensus::ticket::Ticket;
use crate::state::machine::Reply;
use crate::state::machine::reply::CommandReport;

/// How a proposal ends. A transaction, or a reply that is not complete, has a report.
pub(in crate::cluster::consensus) type Outcome =
    Result<(Reply, Option<Box<CommandReport>>), ProposeError>;

/// How far a caller needs the log to have advanced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::cluster::consensus) enum Milestone {
    /// A majority has responded. Such a caller does not wait for the apply thread.
    Committed,
    /// This member has applied the entries.
    Applied,
}

/// The caller of a proposal. Until it gets the reply, it holds a permit that counts against the
/// limit on commands in flight.
pub(in crate::cluster::consensus) struct Waiter {
    pub(in crate::cluster::consensus) reply: oneshot::Sender<Outcome>,
    /// With [`Milestone::Committed`], the reply is always [`Reply::Done`].
    pub(in crate::cluster::consensus) until: Milestone,
    /// See [`changes_data_only`](crate::state::machine::command::Body::changes_data_only).
    pub(in crate::cluster::consensus) changes_data_only: bool,
    pub(in crate::cluster::consensus) permit: Option<OwnedSemaphorePermit>,
    pub(in crate::cluster::consensus) ticket: Ticket,
}

impl Cancellable for Waiter {
    fn has_given_up(&self) -> bool {
        self.reply.is_closed()
    }
}

/// The caller of a linearizable read, or of a confirmation of leadership.
#[derive(Debug)]
pub(in crate::cluster::consensus) struct Reader {
    pub(in crate::cluster::consensus) reply: oneshot::Sender<Result<(), ProposeError>>,
    pub(in crate::cluster::consensus) until: Milestone,
}

impl Reader {
    /// Lets the read proceed. Does nothing if the caller has given up.
    pub(in crate::cluster::consensus) fn answer(self) {
        let _ = self.reply.send(Ok(()));
    }

    pub(in crate::cluster::consensus) fn fail(self, error: ProposeError) {
        let _ = self.reply.send(Err(error));
    }
}

impl Cancellable for Reader {
    fn has_given_up(&self) -> bool {
        self.reply.is_closed()
    }
}
