//! Authentication and authorization.
//!
//! Like `lease`, this module has two halves that share no state.
//!
//! The replicated half belongs to the state machine and is deterministic. [`table`] stores users
//! and roles, [`permission`] computes each user's access, and [`check`] checks requests against it.
//! The machine and `rpc` share these checks, so both check an operation in the same way.
//! [`etcd_tree`] and [`go_sort`] reproduce two accidents of etcd that decide the result of an entry.
//!
//! The local half belongs to this member. [`password`] hashes and verifies passwords, which is slow
//! and needs random salts. [`token`] maps a call's token to its user, and [`jwt`] implements signed
//! tokens.
//!
//! A login that issues a simple token goes through the raft log, because every member must know the
//! token. The machine reports each command's effect on tokens as a [`TokenChange`].

mod check;
mod etcd_tree;
mod go_sort;
mod jwt;
mod password;
mod permission;
mod range;
pub(crate) mod table;
pub(crate) mod token;

use std::sync::Arc;

pub use check::Denied;
pub(crate) use check::{Check, EntryCheck, no_leases};
pub(crate) use etcd_tree::TreeOrder;
pub(crate) use jwt::{Jwt, JwtError, JwtSettings};
pub(crate) use password::{PasswordError, Passwords, hash_password};
pub use permission::{Access, Permissions, ROOT};
pub(crate) use table::AuthError;
pub use token::Tokens;

/// An authenticated user, and the auth revision at the time of authentication.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthInfo {
    pub user: Arc<str>,
    /// A request is refused if the auth revision has advanced past this one (AUT-7).
    pub auth_revision: u64,
}

/// Why a login got no token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum IssueError {
    /// The message is the same as etcd's (AUT-25).
    #[error("auth: token signing attempted with verify-only key")]
    VerifyOnly,
    #[error("cannot sign the token")]
    NotSigned,
    /// Tokens are disabled.
    #[error("there are no tokens")]
    NoTokens,
}

/// A command's effect on the simple tokens that each member keeps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TokenChange {
    /// A user has logged in.
    Issued { token: String, user: Arc<str> },
    /// The user was deleted, or the password was changed (AUT-12, AUT-13).
    UserLost { user: String },
    /// Auth was disabled (AUT-3), or a snapshot from another member was installed.
    AllLost,
}
