//! `auth`, with the names of users and roles as text.

pub mod table;

use std::sync::Arc;

pub use crate::state::auth::{AuthInfo as Identity, *};

pub mod token {
    pub use crate::state::auth::IssueError;
    pub use crate::state::auth::token::{TokenKind as Kind, *};
}

impl Permissions {
    /// The user's name, if the user exists.
    #[doc(hidden)]
    pub fn name(&self, name: &str) -> Option<Arc<str>> {
        self.user(name).map(|_| name.into())
    }
}
