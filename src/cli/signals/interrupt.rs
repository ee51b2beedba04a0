//! Lets SIGINT or SIGTERM end a command, and first removes its temporary directories.
//!
//! In a container, the command is often the first process. The kernel then discards the signals
//! that it does not catch, and no other process outlives it to clean up.

use std::io;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;

use rustix::process::Signal;

use super::{Signals, Stop, is_ignored};
use crate::limits::tasks;
use crate::state::storage::data_dir::remove_dir;

static STATE: Mutex<Interruptible> = Mutex::new(Interruptible {
    dirs: Vec::new(),
    is_listening: false,
});

pub(in crate::cli) struct Interruptible {
    /// The directories that a signal removes.
    pub(in crate::cli) dirs: Vec<PathBuf>,
    is_listening: bool,
}

/// A signal waits for this lock. It then keeps the lock until the process has ended, so a caller
/// whose files it has removed does not get to report an error.
pub(in crate::cli) fn lock() -> MutexGuard<'static, Interruptible> {
    // No panic can leave the list half changed.
    STATE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Any other process is ended by these signals without catching them.
pub(in crate::cli) fn listen_as_first_process() {
    if std::process::id() == 1
        && let Err(error) = lock().listen()
    {
        eprintln!("Warning: cannot catch signals: {error}; only SIGKILL can stop this command");
    }
}

impl Interruptible {
    /// Catches the signals from now on. It uses a thread, because the command's own may block.
    pub(in crate::cli) fn listen(&mut self) -> io::Result<()> {
        if self.is_listening {
            return Ok(());
        }

        // A script's background job ignores SIGINT, and must go on after Ctrl-C.
        let mut caught = vec![Signal::TERM];
        if !is_ignored(Signal::INT)? {
            caught.push(Signal::INT);
        }
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .build()?;
        let mut signals = {
            let _context = runtime.enter();
            Signals::listen(&caught, None)?
        };

        thread::Builder::new().spawn(move || {
            if let Stop::Signal(signal) = tasks::block_on(&runtime, signals.next()) {
                remove_and_end(signal);
            }
        })?;
        self.is_listening = true;
        Ok(())
    }
}

fn remove_and_end(signal: Signal) -> ! {
    let state = lock();
    for dir in &state.dirs {
        // The command still runs, and may create a file during the first attempt.
        if let Err(error) = remove_dir(dir).or_else(|_| remove_dir(dir)) {
            eprintln!(
                "Warning: cannot remove the temporary files in {dir:?}: {error}; delete them"
            );
        }
    }
    end_by(signal)
}

/// Ends the process as if the signal had not been caught, so that a shell's loop stops after
/// Ctrl-C. A container's first process survives that, and exits with the shell's code for the signal.
/// Neither way runs RocksDB's global destructors, because a replay may still use it.
#[allow(unsafe_code, reason = "the standard library has none of these calls")]
fn end_by(signal: Signal) -> ! {
    // SAFETY: these calls take no pointers, and only end the process.
    unsafe {
        libc::signal(signal.as_raw(), libc::SIG_DFL);
        libc::raise(signal.as_raw());
        libc::_exit(128 + signal.as_raw())
    }
}
