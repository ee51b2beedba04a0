//! The parts of a reply that only the member whose client waits has to build.
//!
//! `records` are the lists and `prev_kv`s of Put, DeleteRange and Txn. The `report` carries the
//! reads that complete them, from the apply thread to the call.

mod records;
mod report;

pub(crate) use records::{Audience, HasLists, ReplyReads};
pub(super) use records::{CommittedView, ReplyDraft};
pub(crate) use report::CommandReport;
