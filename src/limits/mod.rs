//! The host's limits, and how every layer reports that it has reached a limit.
//!
//! `cgroup` reads a container's limits, and `threads` sizes the pools for them. `tasks` starts
//! work in these pools, and `shared_timer` lets periodic work wake them seldom.
//! `overload` names the reasons for "too many requests", and `log_limit` keeps a repeated warning
//! from flooding the log. `large_requests` logs a request that is too large. The gauges of the
//! memory budgets are in [`crate::metrics`].

pub(crate) mod cgroup;
mod large_requests;
mod log_limit;
mod overload;
pub(crate) mod shared_timer;
pub(crate) mod tasks;
pub(crate) mod threads;

pub(crate) use large_requests::warn_of_large_request;
pub(crate) use log_limit::{LogLimit, MAX_REASONS};
pub(crate) use overload::{Overload, OverloadDetails, Overloaded, refuse, refuse_with};
