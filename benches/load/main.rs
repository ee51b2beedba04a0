//! The load benchmark: three servers side by side under the same load.
//!
//! ```text
//! load generator ──┬── limit   this binary as a server that stores nothing
//! (this process)   ├── etcd    the real one: STELE_REFERENCE_ETCD or the search path
//!                  └── stele
//! ```
//!
//! Each server is a child process, so its resource usage can be measured separately. With
//! `--cluster`, etcd and stele have three members each, and their usage is summed. [`scenarios`]
//! lists the workloads, [`rounds`] runs them, and [`report`] prints the results. Compare ratios,
//! because absolute numbers vary with the machine and the day.
//!
//! An unexpected response ends the run. The load generator shares the machine with the servers, so
//! it uses as little CPU as possible ([`wire`], [`keys`]).

// This binary has no public interface, so `pub` only exports items to its other files.
#![allow(unreachable_pub)]

mod apart;
#[path = "../../tests/support/frames.rs"]
#[allow(dead_code, reason = "tests share the file")]
mod frames;
mod keys;
mod leader;
mod lean;
mod limit;
mod load;
mod measure;
mod options;
mod report;
mod rounds;
mod scenarios;
mod sizes;
#[path = "../../tests/support/mod.rs"]
mod support;
mod target;
mod tls;
mod usage;
mod wire;
mod workloads;

use std::process::ExitCode;

use options::Options;
use rounds::Row;
use target::Kind;
use tokio::signal::unix::{SignalKind, signal};

/// This binary also runs as the `limit` server. It uses stele's allocator, so that the comparison
/// is fair.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    if std::env::args().any(|argument| argument == limit::ARGUMENT) {
        return limit::serve();
    }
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
    if options.is_list {
        list(options);
        return ExitCode::SUCCESS;
    }
    if options.targets.contains(&Kind::Etcd) && report::etcd_version().is_none() {
        eprintln!(
            "cannot run etcd: name it in STELE_REFERENCE_ETCD (`make etcd` builds it), \
             or leave it out with --target limit,stele"
        );
        return ExitCode::FAILURE;
    }
    if let Err(error) = std::fs::create_dir_all(&options.data) {
        eprintln!("cannot create {}: {error}", options.data.display());
        return ExitCode::FAILURE;
    }
    if options.is_apart
        && let Err(error) = apart::stay_with_clients()
    {
        eprintln!("cannot keep the clients from the servers' processors: {error}");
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
    match report::write(&rows, options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("cannot write to {}: {error}", options.out.display());
            ExitCode::FAILURE
        }
    }
}

async fn run_all(options: &Options) -> Vec<Row> {
    let mut rows = Vec::new();
    for suite in scenarios::suites(options) {
        rows.extend(rounds::run(suite, options).await);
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
        for step in suite.steps {
            if options.selects(step.name()) {
                println!("{}", step.name());
            }
        }
    }
}
