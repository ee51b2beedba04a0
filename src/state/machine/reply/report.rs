//! What the member that serves a command learns beside its reply.

use super::records::ReplyReads;
use crate::proto::etcdserverpb::TxnRequest;
use crate::state::machine::command::{Body, Command, Reply};
use crate::state::machine::txn::FailedCompare;
use crate::state::mvcc::ReadError;

/// If a DeleteRange returns more pairs than this, they are in `Deletion::previous`.
const MAX_READ_PAIRS: usize = if cfg!(test) { 2 } else { 128 };

/// It is not part of the state.
#[derive(Default)]
pub(crate) struct CommandReport {
    /// Set if the reply is not complete.
    pub(crate) reads: Option<ReplyReads>,
    /// The applied transaction. The caller gave its own away when it proposed it.
    pub(crate) txn: Option<TxnRequest>,
    pub(crate) failed_compare: Option<FailedCompare>,
}

impl CommandReport {
    /// Adds the command that the report is about. Returns `None` if there is nothing to report.
    pub(in crate::state::machine) fn about(
        mut self,
        command: Command,
    ) -> Option<Box<CommandReport>> {
        if let Some(Body::Txn(request)) = command.body {
            self.txn = Some(request);
        }
        (self.txn.is_some() || self.reads.is_some()).then(|| Box::new(self))
    }

    /// Completes the reply on the caller's thread, outside all budgets.
    pub(crate) fn complete(&self, reply: &mut Reply) -> Result<(), ReadError> {
        let Some(reads) = &self.reads else {
            return Ok(());
        };
        match reply {
            Reply::Put(put) => reads.complete(put),
            Reply::Txn(txn) => reads.complete(txn),
            Reply::DeleteRange(deletion) if deletion.response.deleted > MAX_READ_PAIRS as i64 => {
                deletion.previous = reads.read_all(&mut deletion.response)?.pop();
                Ok(())
            }
            Reply::DeleteRange(deletion) => reads.complete(&mut deletion.response),
            _ => unreachable!("only the replies about keys have records"),
        }
    }
}
