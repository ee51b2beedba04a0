//! The two processes above the supervisor: `stele dev` itself and the guard. Each starts one child,
//! passes signals down and the exit status up, and cleans up if its child has not.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

use clap::Parser as _;
use rustix::process::{Pid, Signal, getpid, kill_process, setpgid};

use super::children::{self, Children, exit_code, own_program};
use super::options::{DevOptions, Job};
use super::supervisor::{FORWARDED_INTERRUPT, SUPERVISOR_ARGUMENT, clean_up};
use crate::cli::client::runtime;
use crate::cli::failure::{EXIT_ERROR, Failure};
use crate::cli::parent::{Parent, ProcessIds};
use crate::cli::signals::{Signals, Stop};

/// The first argument of the guard's process.
pub(in crate::cli) const GUARD_ARGUMENT: &str = "guard-dev";

/// Runs `stele dev`, and returns the exit code.
pub(in crate::cli) fn run(options: &DevOptions, is_json: bool) -> Result<u8, Failure> {
    let job = Job {
        parent: 0,
        // The supervisor creates the directory, so that it never exists without the guard.
        dir: std::env::temp_dir().join(format!("stele-dev-{:016x}", rand::random::<u64>())),
        json: is_json,
        options: options.clone(),
    };
    let mut guard = own_program()?;
    guard.arg(GUARD_ARGUMENT);
    runtime()?.block_on(watch_over(guard, &job, None, Signal::INT))
}

/// Runs the guard. `args` begins with [`GUARD_ARGUMENT`].
pub(in crate::cli) fn guard(args: impl Iterator<Item = OsString>) -> ExitCode {
    let job = Job::parse_from(args);
    // If the group is unknown, 0 gives the supervisor a new one.
    let callers_group = ProcessIds::of(getpid()).map_or(0, |ids| ids.group);
    let run = || -> Result<u8, Failure> {
        setpgid(None, None)?;
        let mut supervisor = own_program()?;
        supervisor
            .arg(SUPERVISOR_ARGUMENT)
            .process_group(callers_group);
        let parent = Some(job.parent());
        runtime()?.block_on(watch_over(supervisor, &job, parent, FORWARDED_INTERRUPT))
    };
    ExitCode::from(run().unwrap_or_else(|failure| {
        // A terminal may stop a background group that prints. If the caller's group has ended or
        // stderr is closed, there is nobody left to tell.
        let _ = setpgid(None, Pid::from_raw(callers_group));
        let _ = writeln!(io::stderr(), "Error: {}", failure.text);
        failure.code
    }))
}

/// Runs `child` until it or `parent` exits. A SIGINT is passed on as `interrupt`.
async fn watch_over(
    mut child: Command,
    job: &Job,
    parent: Option<Parent>,
    interrupt: Signal,
) -> Result<u8, Failure> {
    let mut signals = Signals::listen(&[Signal::INT, Signal::TERM, Signal::HUP], parent)?;
    let mut children = Children::adopt()?;
    let child = children::start(child.args(job.args_for_child()))
        .map_err(|error| Failure::new(EXIT_ERROR, format!("cannot start a process: {error}")))?;
    let status = loop {
        tokio::select! {
            stop = signals.next() => match stop {
                Stop::Signal(Signal::INT) => kill_process(child, interrupt)?,
                Stop::Signal(signal) => kill_process(child, signal)?,
                Stop::ParentExited => return clean_up(&children, &job.dir).map(|()| EXIT_ERROR),
            },
            exit = children.next_exit() => match exit? {
                (pid, status) if pid == child => break status,
                _ => {}
            },
        }
    };
    // If the child has cleaned up, the remaining children are not ours: a shell that has run
    // `exec stele dev` left them.
    if status.code().is_none() || job.dir.exists() {
        clean_up(&children, &job.dir)?;
    }
    Ok(exit_code(status))
}
