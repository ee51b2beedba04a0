//! The HTTP/2 server alone, with a small service in place of etcd's API.
//!
//! Most tests drive a session frame by frame on a clock of their own, so limits of a minute
//! and of hundreds of megabytes are tested at full size.

mod client;
mod flow;
#[path = "../support/frames.rs"]
#[allow(dead_code, reason = "the benchmark shares the file")]
mod frames;
#[path = "../support/fuzz.rs"]
mod fuzz;
mod limits;
mod random;
mod service;
mod sockets;
