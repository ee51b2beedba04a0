//! The highest rates of etcd and stele, side by side under the same closed loops.
//!
//! An ordinary client shares the cores with the servers, and would limit the rate. This program has
//! a lighter client ([`lean`]). All other benchmarks are in the Go module in `benches`.
//!
//! Each member is a child process, and the usage of a cluster is summed. [`scenarios`] lists the
//! workloads, [`rounds`] runs them, and [`report`] prints the results. An unexpected response ends
//! the run.

// This binary has no public interface, so `pub` only exports items to its other files.
#![allow(unreachable_pub)]

#[path = "../../tests/support/frames.rs"]
#[allow(dead_code, reason = "tests share the file")]
mod frames;
mod keys;
mod leader;
mod lean;
mod load;
mod measure;
mod options;
mod points;
mod progress;
mod report;
mod rounds;
mod scenarios;
#[path = "../../tests/support/mod.rs"]
mod support;
mod target;
mod usage;
mod wire;

use std::process::ExitCode;

use options::Options;
use rounds::Row;
use tokio::signal::unix::{SignalKind, signal};

/// With this allocator, the client uses less CPU time.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    match options::read(lexopt::Parser::from_env()) {
        Ok(Some(options)) => measure(&options),
        Ok(None) => {
            print!("{}", options::USAGE);
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("{error}\n\n{}", options::USAGE);
            ExitCode::from(2)
        }
    }
}

fn measure(options: &Options) -> ExitCode {
    if scenarios::suites(options).is_empty() {
        eprintln!("--only matches no scenario; --list prints the names, and --cluster has others");
        return ExitCode::from(2);
    }
    if options.is_list {
        list(options);
        return ExitCode::SUCCESS;
    }
    if let Err(error) = std::fs::create_dir_all(&options.data) {
        eprintln!("cannot create {}: {error}", options.data.display());
        return ExitCode::FAILURE;
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .expect("the runtime starts");
    // An interrupted run stops its servers and deletes their data.
    let rows = runtime.block_on(async {
        tokio::select! {
            rows = run_all(options) => Some(rows),
            () = stop_signal() => None,
        }
    });
    let Some(rows) = rows else {
        eprintln!("stopped by a signal");
        return ExitCode::FAILURE;
    };
    report::print(&rows);
    ExitCode::SUCCESS
}

async fn run_all(options: &Options) -> Vec<Row> {
    let mut rows = Vec::new();
    for suite in scenarios::suites(options) {
        rows.extend(rounds::run(&suite, options).await);
    }
    rows
}

async fn stop_signal() {
    let mut terminate = signal(SignalKind::terminate()).expect("signals can be listened for");
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        _ = terminate.recv() => {}
    }
}

fn list(options: &Options) {
    for suite in scenarios::suites(options) {
        for scenario in suite.scenarios {
            println!("{}", scenario.name);
        }
    }
}
