//! Tests the HTTP/2 server in isolation, with a small service in place of etcd's API.
//!
//! Most tests drive a session frame by frame on a simulated clock. They can therefore use the real
//! limits, even a timeout of a minute or a cap of hundreds of megabytes.

#[path = "../support/child.rs"]
#[allow(dead_code, unreachable_pub, reason = "other tests share the file")]
mod child;
mod client;
mod flow;
#[path = "../support/frames.rs"]
#[allow(dead_code, reason = "the benchmark shares the file")]
mod frames;
#[path = "../support/fuzz.rs"]
mod fuzz;
mod limits;
mod memory;
mod random;
mod service;
mod sockets;
