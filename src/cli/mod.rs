//! The command line: chooses what to run, and returns the exit code.
//!
//! The default is to [`serve`], with etcd's options ([`crate::config`]). The subcommands
//! ([`tools`]) work on snapshots, on data directories and on running members. When invoked as
//! `etcdutl`, the program never serves and acts like etcdutl, so existing scripts run unchanged.

mod archive;
mod client;
mod convert;
mod dev;
mod diagnosis;
mod failure;
mod health;
mod inspect;
mod pages;
mod parent;
mod print;
mod progress;
mod restore;
mod serve;
mod signals;
mod snapshot_path;
mod systemd;
mod tools;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use crate::node::priority;

/// Runs the process and returns its exit code.
pub fn run() -> ExitCode {
    let args: Vec<OsString> = std::env::args_os().collect();
    if is_called_etcdutl() {
        return tools::run(args);
    }
    let word = |position: usize| args.get(position).and_then(|arg| arg.to_str());
    match (word(1), word(2)) {
        (Some("help"), None | Some("serve" | "--help" | "-h")) => print(&tools::help()),
        (Some("help"), _) => tools::run(args),
        (Some(name), _) if tools::has(name) => tools::run(args),
        (Some(name @ ("grpc-proxy" | "gateway")), _) => {
            eprintln!("stele has no {name}; etcd's own `etcd {name}` works in front of stele");
            ExitCode::FAILURE
        }
        (Some(priority::TRIAL_ARGUMENT), None) => priority::trial(),
        (Some(dev::GUARD_ARGUMENT), _) => dev::guard(args.into_iter().skip(1)),
        (Some(dev::SUPERVISOR_ARGUMENT), _) => dev::supervise(args.into_iter().skip(1)),
        (Some("serve"), _) => serve::run(args.into_iter().skip(2)),
        _ => serve::run(args.into_iter().skip(1)),
    }
}

fn is_called_etcdutl() -> bool {
    let program = std::env::args_os().next();
    program.is_some_and(|path| Path::new(&path).ends_with("etcdutl"))
}

/// Prints to stdout. A closed pipe (`stele --help | head`) is not a failure.
fn print(text: &str) -> ExitCode {
    use std::io::Write as _;
    let _ = std::io::stdout().write_all(text.as_bytes());
    ExitCode::SUCCESS
}
