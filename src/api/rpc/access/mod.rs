//! Who is calling, and what the caller may do.
//!
//! `authorizer` identifies a `caller` and checks its permissions. `guarded_read` and
//! `guarded_watch` repeat that check while a read or a watch runs. `audit` logs the outcome.

pub(super) mod audit;
pub(super) mod authorizer;
pub(super) mod caller;
pub(super) mod guarded_read;
pub(super) mod guarded_watch;
