//! Lowers the priority of a thread, unless a seccomp filter would kill the process for that.
//!
//! etcd never calls `setpriority`, so its filter may forbid the call, as systemd's
//! `SystemCallFilter=~@resources` does. Docker's default filter allows it. A filter's rules cannot
//! be read, so a child process tries the call first.

use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::process::{DumpableBehavior, nice, set_dumpable_behavior};

/// At this niceness, a thread still gets a quarter of a contended CPU, so it cannot starve.
pub(super) const LOW_NICENESS: i32 = 5;

/// The only argument of the child process.
pub(crate) const TRIAL_ARGUMENT: &str = "--stele-try-setpriority";

static HAS_PASSED_TRIAL: AtomicBool = AtomicBool::new(false);

/// Starts the child process if there may be a filter, and waits for it. Only a program that answers
/// [`TRIAL_ARGUMENT`] with [`trial`] may call this.
pub(crate) fn probe_filter() {
    if may_have_filter() {
        let status = Command::new("/proc/self/exe").arg(TRIAL_ARGUMENT).status();
        let has_passed = status.is_ok_and(|status| status.success());
        HAS_PASSED_TRIAL.store(has_passed, Ordering::Relaxed);
    }
}

/// The work of the child process. If the filter kills it, it leaves no core file.
pub(crate) fn trial() -> ExitCode {
    match set_dumpable_behavior(DumpableBehavior::NotDumpable).and_then(|()| lower()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

pub(super) fn may_lower() -> bool {
    HAS_PASSED_TRIAL.load(Ordering::Relaxed) || !may_have_filter()
}

/// On Linux this affects only the calling thread.
pub(super) fn lower() -> rustix::io::Result<()> {
    nice(LOW_NICENESS).map(drop)
}

fn may_have_filter() -> bool {
    let Ok(status) = std::fs::read_to_string("/proc/self/status") else {
        return true;
    };
    let mode = status
        .lines()
        .find_map(|line| line.strip_prefix("Seccomp:"));
    mode.is_some_and(|mode| mode.trim() != "0")
}
