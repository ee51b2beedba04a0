//! The setting that the checkers of `tests/robustness` take from the suite that includes them.

/// The prefix of the keys whose requests are not recorded.
pub const UNRECORDED: &str = crate::members::SCRATCH;
