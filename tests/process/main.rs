//! The server as a process: how it starts and stops, and what it shows of itself.
//!
//! What clients see of their data is in `tests/it`; here it is about signals,
//! sockets, options and metrics, always with a child process of the built binary.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | STELE_PROCESS_STOPS | how often a member is stopped under load, each in turn | 3 |
//! | STELE_PROCESS_SUBJECT | `etcd`: stop members of real etcd, which tests the test | `stele` |

// `pub` marks what a file offers to the others; there is no public interface.
#![allow(unreachable_pub)]

mod command_line;
mod first_start;
mod health;
mod metrics;
mod quotas;
mod sizes;
mod start;
mod stop;
#[path = "../support/mod.rs"]
mod support;
