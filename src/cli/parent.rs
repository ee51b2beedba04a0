//! Notices that the process which started this one has exited.
//!
//! The kernel then gives this process another parent, so we poll the parent's id.
//! `PR_SET_PDEATHSIG` would fire as soon as the *thread* that started us ends, and the runtimes of
//! Go and Java end threads while the program goes on.

use std::time::Duration;

use rustix::process::{Pid, getpid, getppid};

/// Short enough that the ports are free before a person can start the next test run.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy)]
pub(super) enum Parent {
    Running(Pid),
    Exited,
}

impl Parent {
    /// Finds the process that started this one. Returns `None` if that process is outside our PID
    /// namespace, as it is for the first process of a container.
    ///
    /// If it has exited already, our parent is the process that adopted us. A child inherits its
    /// session, so a parent in another session is taken for an adopter, unless we lead our session.
    /// An adopter in our own session cannot be told from the original parent.
    pub(super) fn find() -> Option<Parent> {
        let parent = getppid()?;
        let own = getpid();
        let is_adopted = match (ProcessIds::of(own), ProcessIds::of(parent)) {
            (Some(ours), Some(parents)) => {
                ours.session != parents.session && ours.session != own.as_raw_pid()
            }
            _ => false,
        };
        Some(match is_adopted {
            true => Parent::Exited,
            false => Parent::Running(parent),
        })
    }

    pub(super) async fn exited(self) {
        while matches!(self, Parent::Running(pid) if getppid() == Some(pid)) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// The ids that a process shares with others. An id from outside our PID namespace is 0, which
/// rustix's `getsid` and `getpgid` cannot return.
#[derive(Debug, Clone, Copy)]
pub(super) struct ProcessIds {
    pub(super) group: i32,
    session: i32,
}

impl ProcessIds {
    /// Returns `None` if `/proc` does not show the process.
    pub(super) fn of(pid: Pid) -> Option<ProcessIds> {
        let stat = std::fs::read(format!("/proc/{}/stat", pid.as_raw_pid())).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        // The fields follow the program's name, which may contain any character.
        let fields = Vec::from_iter(stat.rsplit_once(") ")?.1.split(' '));
        let field = |index: usize| fields.get(index)?.parse().ok();
        Some(ProcessIds {
            group: field(2)?,
            session: field(3)?,
        })
    }
}
