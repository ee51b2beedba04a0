//! Tracks the threads that may still use a store after its node has stopped.
//!
//! A stop does not wait for long work, such as a list or a rewrite. A process that opens the files
//! again must wait for it. Every handle to a store belongs to a thread or to a runtime's task, so
//! the store is closed once these threads have ended.

use std::io;
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

static RUNNING: Mutex<usize> = Mutex::new(0);
static ENDED: Condvar = Condvar::new();

/// Starts a tracked thread. Unlike a blocking task, it does not delay the exit of the process.
pub(crate) fn spawn<T>(name: &str, work: impl FnOnce() -> T + Send + 'static) -> io::Result<()> {
    let registration = Registration::new();
    thread::Builder::new().name(name.into()).spawn(move || {
        work();
        drop(registration);
    })?;
    Ok(())
}

/// Tracks the calling thread until it ends. This is for a runtime's `on_thread_start`.
pub(crate) fn track_this_thread() {
    thread_local! {
        static REGISTRATION: Registration = Registration::new();
    }
    REGISTRATION.with(|_| {});
}

/// Waits until all tracked threads of this process have ended. Returns false after `timeout`.
pub(crate) fn wait_for_all(timeout: Duration) -> bool {
    let mut running = RUNNING.lock();
    ENDED.wait_while_for(&mut running, |running| *running > 0, timeout);
    *running == 0
}

struct Registration;

impl Registration {
    fn new() -> Registration {
        *RUNNING.lock() += 1;
        Registration
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        *RUNNING.lock() -= 1;
        ENDED.notify_all();
    }
}
