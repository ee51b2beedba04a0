//! Tests the server as a process: command line, signals, sockets and metrics. `tests/it` covers the
//! API.

#![allow(unreachable_pub, reason = "a test program has no public interface")]

mod bursts;
mod calls;
mod check_cluster;
mod command_line;
mod connections;
mod contention;
mod dev;
mod dialing;
mod embed;
mod failover;
mod faults;
mod first_start;
#[path = "../support/frames.rs"]
#[allow(dead_code, reason = "other tests share the file")]
mod frames;
mod grpc_health;
mod health;
mod hosts;
mod image_paths;
mod isolation;
mod key_commands;
mod leader;
mod leftovers;
mod log_lines;
mod metrics;
mod origins;
mod overload;
mod passwords;
mod progress;
mod quotas;
mod replies;
mod runbooks;
mod sizes;
mod slow_start;
mod slow_watchers;
mod start;
mod stop;
#[path = "../support/mod.rs"]
mod support;
mod turns;
mod txn_and_lease;
mod warnings;
mod write_rates;
