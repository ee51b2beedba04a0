//! The command line: what to do, and the exit code.
//!
//! Serving is the default ([`serve`]), with options that [`crate::config`] reads as
//! etcd does. What works on snapshots and on data directories that nobody uses is a
//! subcommand ([`tools`]). Called by the name `etcdutl` the program is nothing but
//! these, so that scripts made for it run as they are.

mod client;
mod diagnosis;
mod health;
mod inspect;
mod pages;
mod print;
mod progress;
mod restore;
mod serve;
mod systemd;
mod tools;

use std::ffi::OsString;
use std::process::ExitCode;

/// The whole process, from its arguments to its exit code.
pub fn run() -> ExitCode {
    let args: Vec<OsString> = std::env::args_os().collect();
    if tools::is_called_etcdutl() {
        return tools::run(args);
    }
    let word = |position: usize| args.get(position).and_then(|arg| arg.to_str());
    match (word(1), word(2)) {
        (Some("help"), None | Some("serve" | "--help" | "-h")) => print(&pages::help()),
        (Some("help"), _) => tools::run(args),
        (Some(name), _) if tools::has(name) => tools::run(args),
        (Some(name @ ("grpc-proxy" | "gateway")), _) => {
            eprintln!("stele has no {name}; etcd's own `etcd {name}` works in front of stele");
            ExitCode::FAILURE
        }
        (Some("serve"), _) => serve::run(args.into_iter().skip(2)),
        _ => serve::run(args.into_iter().skip(1)),
    }
}

/// Prints to stdout. A reader that has gone away (`stele --help | head`) is no
/// failure.
fn print(text: &str) -> ExitCode {
    use std::io::Write as _;
    let _ = std::io::stdout().write_all(text.as_bytes());
    ExitCode::SUCCESS
}
