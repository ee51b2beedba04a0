//! The key space with all its revisions.
//!
//! This module lays out keys and their history in the columns of [`storage`](crate::state::storage). It
//! serves current and old revisions, events, counts and hashes. One [`Writer`] changes the key
//! space on the apply thread, and any number of [`Store`] handles read it without waiting for a
//! commit. The module knows nothing of permissions or leases. In this module, *the log* means the
//! column `Log`, not the raft log, and *the engine* means RocksDB.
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
//! | job | in reading order |
//! |---|---|
//! | get | `store`, `key_cache`, `select` |
//! | list | `view`, `select`, `source`, then `current` or `history` with `shortcuts` |
//! | count | `counts`; at old revisions `past_counts` and `counted_ranges` |
//! | measure and limit prefixes | `size`, `usage`, `counts`, `history_sizes`, `quotas` |
//! | write | `staged` (one command), `pending` (one batch), `writer` (the commit), `shared` |
//! | large values and deletions | `values`, `unread`, `sweep` |
//! | watch, compact | `events`, `compaction` |
//! | the whole store | `changes`, `hash`, `load`, `check` |
//! | byte formats | `record`, `log_row`, `meta`, `change` (etcd's format) |

mod buffer;
mod change;
mod changes;
mod check;
mod compaction;
mod counted_ranges;
mod counts;
mod current;
mod error;
mod events;
mod hash;
mod history;
mod history_sizes;
mod key_cache;
mod key_state;
mod load;
mod log_row;
mod meta;
mod past_counts;
mod pending;
mod quotas;
pub mod range;
mod record;
mod revision;
mod select;
mod shared;
mod shortcuts;
mod size;
mod source;
mod staged;
mod store;
mod sweep;
#[cfg(test)]
mod tests;
mod unread;
mod usage;
mod values;
mod view;
mod writer;

pub use change::{Change, ChangeKey, FoundChange};
pub use changes::Changes;
pub use check::Checked;
pub use error::ReadError;
pub use events::{Event, EventKind, EventsPage, EventsRequest, RevisionEvents};
pub use hash::HashKv;
pub use load::{Earlier, Loader};
pub(crate) use meta::applied_in;
pub use meta::put_applied;
pub use quotas::QuotaError;
pub(crate) use quotas::{put_quota, quotas_in};
pub use range::{KeyRange, RangeEnd, prefix_range};
pub use select::{RangeProgress, RangeResult};
pub use staged::{Previous, Staged};
pub use store::{DeletionSize, Store};
pub use sweep::ChangedKeys;
pub use unread::Unread;
pub use view::{Reads, View};
pub use writer::Writer;
