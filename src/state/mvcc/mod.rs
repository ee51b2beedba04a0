//! The key space with all its revisions.
//!
//! This module lays out keys and their history in the columns of
//! [`storage`](crate::state::storage). It serves current and old revisions, events, counts and
//! hashes. One [`Writer`] changes the key space on the apply thread, and any number of [`Store`]
//! handles read it without waiting for a commit. The module knows nothing of permissions or leases.
//! In this module, *the log* means the column `Log`, not the raft log, and *the engine* means
//! RocksDB.
//!
//! # One key's life
//!
//! ```text
//! command      put a=x    put a=y    delete a   put a=z    compact 4
//! revision     2          3          4          5          (none)
//!
//! Current  a   x @2       y @3       -          z @5       z @5
//! Deleted  a   -          -          @4         -          -
//! Log      2   x          x          x          x          -
//!          3              y, was x   y, was x   y, was x   -
//!          4                         del, was y del, was y del, was y
//!          5                                    z, was gone@4   z, was gone@4
//! version      1          2          -          1          1
//! created      2          2          -          5          5
//! ```
//!
//! Each column of the diagram shows the state after the command above it. A put replaces the key's
//! row in `Current` and adds a row to `Log` with the new and the old record. A deletion moves the
//! key from `Current` to `Deleted`, and the next put moves it back.
//!
//! - **The current state** is read from `Current` alone. Its row with the empty key holds
//!   the store's revision.
//! - **A read of revision 3**: `Current` shows that `a` last changed at 5. Row 5 points to
//!   the deletion at 4. Row 4 contains `y`, put at 3, which is the answer. For a key that
//!   does not exist any more, the walk starts in `Deleted`.
//! - **The events from 3 on** are rows 3 to 5 of `Log`, ready to send.
//! - **After compact 4**, reads below 4 are refused, and rows 2 and 3 of `Log` are dropped. Row 4
//!   stays for a watch from 4. Nothing is rewritten.
//!
//! # Files
//!
//! | module | job |
//! |---|---|
//! | `store` | the entry point for readers |
//! | `shared` | what the writer publishes to readers |
//! | `writing/` | stages commands and commits them |
//! | `reading/` | ranges at any revision, and events |
//! | `indexes/` | caches, counts and sizes |
//! | `rows/` | the byte formats |
//! | `compaction` | removes the rows that are no longer readable |
//! | `whole_store/` | scans, hashes, loads and checks all rows |

mod buffer;
mod compaction;
mod error;
mod indexes;
pub(crate) mod range;
mod reading;
mod revision;
mod rows;
mod shared;
mod store;
#[cfg(test)]
mod tests;
mod whole_store;
mod writing;

pub use error::ReadError;
pub use range::prefix_range;
pub(crate) use range::{KeyRange, RangeEnd};
pub(crate) use reading::event::Event;
pub use reading::event::{EventKind, RevisionEvents};
pub(crate) use reading::event_runs::{EventHead, EventRun};
pub(crate) use reading::events::{EventsPage, EventsRequest};
pub(crate) use reading::events::{RevisionLimit, read as read_events};
pub(crate) use reading::select::OnProgress;
pub(crate) use reading::select::{RangeProgress, RangeResult};
pub(crate) use reading::unread::Unread;
pub use reading::view::Reads;
pub(crate) use reading::view::View;
pub(crate) use revision::CommandPosition;
pub use rows::etcd_row::FoundChange;
pub(crate) use rows::etcd_row::{Change, ChangeKey};
pub(crate) use rows::meta::applied_in;
pub(crate) use rows::meta::put_applied;
pub(crate) use rows::record::{is_stub, whole_len};
pub use store::Store;
pub(crate) use whole_store::bump::bump_revision;
pub(crate) use whole_store::hash::HashKv;
pub(crate) use whole_store::load::{Earlier, Loader};
pub(crate) use whole_store::rescue::{StoreLosses, rescue};
pub(crate) use whole_store::scan::Changes;
pub(crate) use writing::quotas::QuotaError;
pub(crate) use writing::quotas::{put_quota, quotas_in};
pub(crate) use writing::staged::ReadBudget;
pub(crate) use writing::staged::{Previous, Staged};
pub(crate) use writing::sweep::ChangedKeys;
pub(crate) use writing::writer::Writer;
