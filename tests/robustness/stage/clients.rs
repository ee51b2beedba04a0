//! Controls `tests/clients/go/failover`, a process with several of etcd's Go clients. Each client
//! starts puts and linearizable gets on a schedule, watches, and renews a lease of 10 s.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::process::Stdio;

use serde::Deserialize;

use crate::support::child::{Child, Command};

/// Dropping this ends the process. Its methods block.
pub struct Clients(Child);

/// All that has happened since the clients started.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Report {
    pub clients: Vec<Felt>,
    /// The successful puts of [`Clients::flood`].
    pub flooded: u32,
    /// Lost or repeated writes, wrong counters, stale gets and gaps in watches.
    pub violations: Vec<String>,
}

/// What one client has felt.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Felt {
    pub puts: Outcomes,
    pub gets: Outcomes,
    /// The compare-and-swaps on the counters. A false compare is no failure.
    pub swaps: Outcomes,
    pub increments: u32,
    pub slowest_seconds: f64,
    /// The longest time without a successful put.
    pub pause_seconds: f64,
    /// The longest time without an event.
    pub silence_seconds: f64,
    /// How far the client fell behind its own schedule. This shows a busy machine.
    pub lateness_seconds: f64,
    /// The lease's key is gone, or the client has given the lease up.
    pub is_lease_lost: bool,
    /// How often the watch has ended or was refused. A stream that etcd's library resumes by itself
    /// does not count.
    pub watch_ends: u32,
    /// How often each error occurred.
    pub errors: BTreeMap<String, u32>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub struct Outcomes {
    pub started: u32,
    pub succeeded: u32,
    pub failed: u32,
}

impl Felt {
    pub fn failed_calls(&self) -> u32 {
        self.puts.failed + self.gets.failed + self.swaps.failed
    }
}

impl Clients {
    /// Starts a client for each list of URLs, which commas separate. A client's watch and lease
    /// begin on its first URL.
    pub fn start(endpoints: &[String], period_ms: u64, counters: usize) -> Clients {
        let program = std::env::var_os("STELE_FAILOVER_CLIENT");
        let program = program.expect("STELE_FAILOVER_CLIENT is unset; run this test through make");
        let child = Command::new(&program)
            .arg(format!("-period={period_ms}ms"))
            .arg(format!("-counters={counters}"))
            .args(endpoints)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn();
        let child = child.unwrap_or_else(|error| panic!("cannot run {program:?}: {error}"));
        let mut clients = Clients(child);
        clients.read();
        clients
    }

    pub fn report(&mut self) -> Report {
        self.ask("report")
    }

    /// Adds writers that put through one member as fast as they can.
    pub fn flood(&mut self, url: &str, writers: u64, seconds: u64) {
        self.ask(&format!("flood {url} {writers} {seconds}"));
    }

    /// Waits for the calls in flight, and compares all writes with the data of one member.
    pub fn finish(mut self, url: &str) -> Report {
        self.ask(&format!("finish {url}"))
    }

    fn ask(&mut self, command: &str) -> Report {
        let input = self.0.stdin.as_mut().expect("stdin is a pipe");
        writeln!(input, "{command}").expect("the Go clients have exited; see their error above");
        self.read()
    }

    fn read(&mut self) -> Report {
        let line = self.0.read_line().unwrap();
        assert!(
            !line.is_empty(),
            "the Go clients have exited; see their error above"
        );
        serde_json::from_str(&line).unwrap()
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        // `wait` closes the child's stdin first.
        self.0.wait().expect("a child of ours can be waited for");
    }
}
