//! The checkers of `tests/robustness` that the test of neighbours uses.

#![allow(dead_code, reason = "other test binaries share the files")]

#[path = "../robustness/check/linear.rs"]
pub mod linear;
#[path = "../robustness/check/watches.rs"]
pub mod watches;
