//! Keeps the processors from sleeping, without taking CPU time from other threads.
//!
//! Waking a processor of a virtual machine can take longer than a get. Any background load then
//! makes a single client faster, which hides the delay that the load causes.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use rustix::thread::gettid;

/// One spinning thread for each processor that the clients may use. Dropping this value stops them.
pub struct Awake {
    is_over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Awake {
    pub fn keep() -> Awake {
        let is_over = Arc::new(AtomicBool::new(false));
        let spawn = |_| {
            let is_over = Arc::clone(&is_over);
            thread::spawn(move || {
                run_only_while_idle();
                #[allow(clippy::missing_spin_loop, reason = "a hypervisor reacts to the hint")]
                while !is_over.load(Ordering::Relaxed) {}
            })
        };
        let processors = thread::available_parallelism().map_or(1, usize::from);
        let threads = (0..processors).map(spawn).collect();
        Awake { is_over, threads }
    }
}

impl Drop for Awake {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            thread.join().expect("the thread has spun");
        }
    }
}

/// Lets every other thread preempt this one.
fn run_only_while_idle() {
    let id = gettid().as_raw_nonzero().to_string();
    let status = Command::new("chrt")
        .args(["--idle", "--pid", "0", &id])
        .status();
    assert!(status.expect("chrt is installed").success());
}
