//! The command line: chooses what to run, and returns the exit code.
//!
//! The default is to [`serve`], with etcd's options ([`crate::config`]). The subcommands
//! ([`tools`]) work on snapshots, on data directories and on running members. When invoked as
//! `etcdutl`, the program never serves and acts like etcdutl, so existing scripts run unchanged.

mod archive;
mod arguments;
mod client;
mod convert;
mod dev;
mod failure;
mod health;
mod inspect;
mod pages;
mod parent;
mod print;
mod progress;
mod restore;
mod scratch;
mod serve;
mod signals;
mod snapshot_path;
mod tools;
mod unknown;

use std::ffi::OsString;
use std::io::{self, ErrorKind, Write as _};
use std::path::Path;
use std::process::ExitCode;

use crate::node::priority;

/// The commands of etcdctl that stele lacks.
const ETCDCTL_COMMANDS: &str = "alarm auth compact compaction downgrade elect endpoint lock \
    make-mirror member move-leader role user";

/// Runs the process and returns its exit code.
///
/// Some commands start the program again with arguments of their own, which must reach this function too.
pub fn run() -> ExitCode {
    let args: Vec<OsString> = std::env::args_os().collect();
    if is_called("etcdutl") {
        return tools::run(&args);
    }
    let word = |position: usize| args.get(position).and_then(|arg| arg.to_str());
    if let Some(hint) = missing_command(&args) {
        eprintln!("{hint}");
        return ExitCode::FAILURE;
    }
    match (word(1), word(2)) {
        (Some("help"), None | Some("serve" | "--help" | "-h")) => print(&tools::help()),
        (Some("-h"), None) if !is_called("etcd") => print(&tools::short_help()),
        (Some("help"), _) => tools::run(&args),
        (Some(name), _) if tools::has(name) || arguments::is_client_option(name) => {
            tools::run(&args)
        }
        (Some(priority::TRIAL_ARGUMENT), None) => priority::trial(),
        (Some(dev::GUARD_ARGUMENT), _) => dev::guard(args.into_iter().skip(1)),
        (Some(dev::SUPERVISOR_ARGUMENT), _) => dev::supervise(args.into_iter().skip(1)),
        (Some(scratch::CLEANER_ARGUMENT), _) => {
            scratch::clean_up_after_parent(args.into_iter().skip(1))
        }
        (Some("serve"), _) => serve::run(args.into_iter().skip(2)),
        (Some(word), _) if !word.starts_with('-') && !is_called("etcd") => {
            tools::refuse_unknown(&args, word)
        }
        _ => serve::run(args.into_iter().skip(1)),
    }
}

/// Says in one line which of etcd's programs has the command, if stele lacks it.
fn missing_command(args: &[OsString]) -> Option<String> {
    let name = match args.get(1)?.to_str()? {
        option if arguments::is_client_option(option) => arguments::command_name(args)?,
        name => name.to_owned(),
    };
    match &*name {
        "grpc-proxy" | "gateway" => Some(format!(
            "stele has no {name}; etcd's own `etcd {name}` works in front of stele"
        )),
        "delete" | "rm" => Some(format!("stele has no {name} command; run `stele del KEY`")),
        "ls" | "list" => Some(format!(
            "stele has no {name} command; run `stele get PREFIX --prefix --keys-only`"
        )),
        "endpoint" => Some(
            "stele has no endpoint command; run `stele status`, or use `etcdctl endpoint`".into(),
        ),
        _ => ETCDCTL_COMMANDS.split(' ').any(|it| it == name).then(|| {
            format!("stele has no {name} command; use `etcdctl {name}`, which works with stele")
        }),
    }
}

fn is_called(name: &str) -> bool {
    let program = std::env::args_os().next();
    program.is_some_and(|path| Path::new(&path).ends_with(name))
}

/// The environment. Variables that are not UTF-8 are skipped.
fn variables() -> Vec<(String, String)> {
    let text = |(name, value): (OsString, OsString)| {
        Some((name.into_string().ok()?, value.into_string().ok()?))
    };
    std::env::vars_os().filter_map(text).collect()
}

/// Prints to stdout. A closed pipe (`stele --help | head`) is not a failure.
fn print(text: &str) -> ExitCode {
    match write_stdout(text.as_bytes()) {
        Ok(_) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("Error: cannot write the output: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Returns false if the reader has closed the pipe.
fn write_stdout(bytes: &[u8]) -> io::Result<bool> {
    match io::stdout().write_all(bytes) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        outcome => outcome.map(|()| true),
    }
}
