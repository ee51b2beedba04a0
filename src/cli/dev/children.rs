//! Starts child processes, waits for them, and kills them with all their descendants.
//!
//! Only children that have not been waited for get a signal. Their ids cannot be reused, so no
//! signal reaches an unrelated process.

use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitStatus};

use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, wait, waitpid,
};
use tokio::signal::unix::{self, SignalKind};

/// The children of this process, including the orphans of its descendants.
pub(super) struct Children {
    exits: unix::Signal,
    /// Children of the program that replaced itself with ours, as in `a & exec stele dev`.
    foreign: Vec<Pid>,
}

impl Children {
    /// From now on, a descendant whose parent exits becomes our child.
    pub(super) fn adopt() -> io::Result<Children> {
        set_child_subreaper(Some(getpid()))?;
        Ok(Children {
            exits: unix::signal(SignalKind::child())?,
            foreign: list()?.into_iter().map(|child| child.pid).collect(),
        })
    }

    /// Waits until any child exits. Cancelling this loses no exit.
    pub(super) async fn next_exit(&mut self) -> io::Result<(Pid, ExitStatus)> {
        loop {
            if let Some((pid, status)) = wait(WaitOptions::NOHANG)? {
                return Ok((pid, ExitStatus::from_raw(status.as_raw())));
            }
            self.exits.recv().await;
        }
    }

    /// Kills all descendants, one generation at a time, and waits for them.
    pub(super) fn kill_all(&self) -> io::Result<()> {
        let mut spared = self.foreign.clone();
        loop {
            let mut children = list()?;
            children.retain(|child| !spared.contains(&child.pid));
            if children.is_empty() {
                return Ok(());
            }
            // Stop all first. Otherwise one would see another die, and log an error.
            let mut stopped = Vec::new();
            for child in children.into_iter().filter(|child| child.is_running) {
                let pid = child.pid;
                match kill_process(pid, Signal::STOP) {
                    Ok(()) => stopped.push(pid),
                    // It runs as another user, for example through sudo.
                    Err(Errno::PERM) => spared.push(pid),
                    Err(error) => return Err(error.into()),
                }
            }
            for pid in &stopped {
                kill_process(*pid, Signal::KILL)?;
            }
            for pid in stopped {
                rustix::io::retry_on_intr(|| waitpid(Some(pid), WaitOptions::empty()))?;
            }
        }
    }
}

struct ListedChild {
    pid: Pid,
    is_running: bool,
}

/// Lists our children, and reaps those that have exited.
fn list() -> io::Result<Vec<ListedChild>> {
    let mut children = Vec::new();
    for entry in std::fs::read_dir("/proc")?.flatten() {
        let number = entry
            .file_name()
            .to_str()
            .and_then(|name| name.parse().ok());
        let Some(pid) = number.and_then(Pid::from_raw) else {
            continue;
        };
        // `waitpid` fails for a process that is not our child.
        if let Ok(exit) = waitpid(Some(pid), WaitOptions::NOHANG) {
            let is_running = exit.is_none();
            children.push(ListedChild { pid, is_running });
        }
    }
    Ok(children)
}

/// Kills one child, and waits for it.
pub(super) fn kill(child: Pid) -> io::Result<()> {
    kill_process(child, Signal::KILL)?;
    rustix::io::retry_on_intr(|| waitpid(Some(child), WaitOptions::empty()))?;
    Ok(())
}

/// Starts a child. [`Children`] waits for it.
pub(super) fn start(command: &mut Command) -> io::Result<Pid> {
    Ok(Pid::from_child(&command.spawn()?))
}

/// A command that runs this program as `stele`, even if its file has another name.
pub(super) fn own_program() -> io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg0("stele");
    Ok(command)
}

/// The exit code that a shell reports for this status.
pub(super) fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    code.and_then(|code| code.try_into().ok())
        .unwrap_or(u8::MAX)
}
