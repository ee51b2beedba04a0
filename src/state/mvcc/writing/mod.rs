//! Changes the key space, on the apply thread.
//!
//! `staged` is one running command, `pending` is all commands since the last commit, and `writer`
//! commits them as one batch. `key_state` is one key as these three see it. `sweep` deletes very
//! many keys in bounded memory, and `quotas` refuses a command that would overfill a prefix.

pub(super) mod key_state;
mod pending;
pub(super) mod quotas;
pub(super) mod staged;
pub(super) mod sweep;
pub(super) mod writer;
