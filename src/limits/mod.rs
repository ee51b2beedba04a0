//! How every layer reports that it has reached a limit.
//!
//! `overload` names the reasons for "too many requests", and `log_limit` keeps a repeated warning
//! from flooding the log. The gauges of the memory budgets are in [`crate::metrics`].

mod log_limit;
mod overload;

pub(crate) use log_limit::{LogLimit, MAX_REASONS};
pub(crate) use overload::{Overload, OverloadDetails, Overloaded, refuse, refuse_with};
