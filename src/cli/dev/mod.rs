//! `stele dev`: a throwaway server or cluster, which leaves no process and no file behind.
//!
//! ```text
//! stele dev                  passes on signals and the exit status
//!   └─ stele supervise-dev   owns the directory; in a process group of its own
//!        ├─ stele serve      one for each member; in the supervisor's group
//!        └─ COMMAND          in the group of `stele dev`, so that it can use the terminal
//! ```
//!
//! A killed process cannot clean up, so there are two, and each cleans up if the other is killed.
//! This file is the first of them, and [`supervisor`] does the work.

mod children;
mod load;
mod members;
mod options;
mod supervisor;

use std::path::Path;

use rustix::process::kill_process;

use self::children::{Children, StopSignals, exit_code, own_program};
pub(super) use self::options::DevOptions;
pub(super) use self::supervisor::{SUPERVISOR_ARGUMENT, supervise};
use super::failure::{EXIT_ERROR, Failure};

/// Returns the exit code.
pub(super) fn run(options: &DevOptions, is_json: bool) -> Result<u8, Failure> {
    // The supervisor creates the directory, so that it never exists without a process to remove it.
    let dir = std::env::temp_dir().join(format!("stele-dev-{:016x}", rand::random::<u64>()));
    super::client::runtime()?.block_on(run_supervisor(options, is_json, &dir))
}

async fn run_supervisor(options: &DevOptions, is_json: bool, dir: &Path) -> Result<u8, Failure> {
    let mut signals = StopSignals::listen()?;
    let mut children = Children::adopt()?;
    let mut command = own_program()?;
    command.args([SUPERVISOR_ARGUMENT, &std::process::id().to_string()]);
    command.arg(dir).args(is_json.then_some("--json"));
    let supervisor = children::start(command.args(options.to_args()))
        .map_err(|error| Failure::new(EXIT_ERROR, format!("cannot start a process: {error}")))?;
    let status = loop {
        tokio::select! {
            signal = signals.next() => kill_process(supervisor, signal)?,
            exit = children.next_exit() => match exit? {
                (pid, status) if pid == supervisor => break status,
                _ => {}
            },
        }
    };
    // If the supervisor has cleaned up, the remaining children are not ours: a shell that has run
    // `exec stele dev` left them.
    if status.code().is_none() || dir.exists() {
        supervisor::clean_up(&children, dir)?;
    }
    Ok(exit_code(status))
}
