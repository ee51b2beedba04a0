//! Who is calling, and what the caller may do.
//!
//! `authorizer` identifies a `caller` and checks its permissions. `guarded_read` and
//! `guarded_watch` repeat that check while a read or a watch runs. `audit` logs the outcome,
//! with the request's `keys`.

mod audit;
mod authorizer;
mod caller;
mod guarded_read;
mod guarded_watch;
mod keys;

pub(super) use audit::{Auditor, response_revision};
pub use authorizer::Authorizer;
pub(crate) use authorizer::Principal;
pub(super) use authorizer::{Right, WriteRefusal};
pub(crate) use caller::Call;
pub use caller::Caller;
pub(crate) use guarded_read::ReadRequest;
pub use guarded_read::{ReadRefusal, guarded_read};
pub(crate) use guarded_watch::end_denied;
pub(super) use guarded_watch::{Watches, cancel_suspended, end_status, reason};
pub(super) use keys::{contender_range, match_type, visit_keys};
