//! Samples the members' anonymous memory, and kills a member that exceeds the cap.
//!
//! It stands in for the kernel's OOM killer, which needs a cgroup. Pages of files do not count,
//! because the kernel would drop them first. A peak between two samples is missed.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};

/// A member can touch about 5 MB of new memory in this time.
const INTERVAL: Duration = Duration::from_millis(5);

/// Stops sampling on drop.
pub struct Watchdog {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    is_stopped: AtomicBool,
    peak_bytes: AtomicUsize,
    deaths: Mutex<Vec<String>>,
}

struct Process {
    number: usize,
    id: Pid,
    /// Kept open, so that it never describes a later process with the same id.
    status: File,
}

impl Watchdog {
    pub fn start(process_ids: &[u32], cap_bytes: usize) -> Result<Watchdog> {
        let mut alive = Vec::new();
        for (number, &id) in process_ids.iter().enumerate() {
            alive.push(Process {
                number,
                id: Pid::from_raw(id.try_into()?).expect("a child's id is positive"),
                status: File::open(format!("/proc/{id}/status"))?,
            });
        }
        let shared = Arc::new(Shared::default());
        let sampled = shared.clone();
        let thread = std::thread::spawn(move || {
            while !sampled.is_stopped.load(Ordering::Relaxed) {
                alive.retain(|process| sampled.sample(process, cap_bytes));
                std::thread::sleep(INTERVAL);
            }
        });
        Ok(Watchdog {
            shared,
            thread: Some(thread),
        })
    }

    /// The highest sample of any member since the last call.
    pub fn take_peak_bytes(&self) -> usize {
        self.shared.peak_bytes.swap(0, Ordering::Relaxed)
    }

    /// Fails if a member has died.
    pub fn check(&self) -> Result<()> {
        let deaths = self.shared.deaths.lock();
        ensure!(deaths.is_empty(), "{}", deaths.join(", "));
        Ok(())
    }

    pub async fn first_death(&self) {
        while self.shared.deaths.lock().is_empty() {
            tokio::time::sleep(10 * INTERVAL).await;
        }
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.join().expect("the watchdog does not panic");
        }
    }
}

impl Shared {
    /// Returns whether the process is still alive.
    fn sample(&self, process: &Process, cap_bytes: usize) -> bool {
        let number = process.number;
        let Some(bytes) = process.anonymous_bytes() else {
            self.deaths.lock().push(format!("member {number} exited"));
            return false;
        };
        self.peak_bytes.fetch_max(bytes, Ordering::Relaxed);
        if bytes <= cap_bytes {
            return true;
        }
        let mut death = format!("member {number} ran out of memory");
        if let Err(error) = kill_process(process.id, Signal::KILL) {
            death = format!("{death} and cannot be killed: {error}");
        }
        self.deaths.lock().push(death);
        false
    }
}

impl Process {
    /// `None` once the process has exited.
    fn anonymous_bytes(&self) -> Option<usize> {
        let mut buffer = [0; 4096];
        let len = self.status.read_at(&mut buffer, 0).ok()?;
        let status = std::str::from_utf8(&buffer[..len]).ok()?;
        let (_, rest) = status.split_once("RssAnon:")?;
        let kibibytes: usize = rest.split_whitespace().next()?.parse().ok()?;
        Some(kibibytes << 10)
    }
}

#[tokio::test]
async fn a_process_above_the_cap_is_killed() {
    use std::os::unix::process::ExitStatusExt as _;

    use crate::support::child::Command;

    let mut child = Command::new("sleep").arg("120").spawn().unwrap();
    let watchdog = Watchdog::start(&[child.id()], 0).unwrap();
    watchdog.first_death().await;
    assert_eq!(child.wait().unwrap().signal(), Some(Signal::KILL.as_raw()));
    let death = watchdog.check().unwrap_err();
    assert_eq!(death.to_string(), "member 0 ran out of memory");
}
