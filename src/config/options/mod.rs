//! Turns the values of the flags into the settings of each part, with one file per subject.
//!
//! The rules that involve several flags are checked here.

pub(super) mod archive;
pub(super) mod auth;
pub(super) mod cluster;
pub(super) mod discovery;
pub(super) mod initial;
pub(super) mod listening;
pub(super) mod logs;
pub(super) mod memory;
pub(super) mod quoting;
pub(super) mod space;
pub(super) mod testing;
pub(super) mod tls;
pub(super) mod traces;
pub(super) mod turns;
