//! A cgroup for one server, in version 1 or 2. The kernel kills a server that exceeds its limit of
//! memory, and pauses a server that exceeds its limit of CPU time.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

/// A cgroup that is removed on drop. Its process must have exited by then.
pub struct Cgroup(PathBuf);

impl Cgroup {
    pub fn below(parent: &Path, limit_bytes: usize) -> Cgroup {
        let group = Cgroup::create(parent);
        let files = ["memory.max", "memory.limit_in_bytes"].map(|name| group.0.join(name));
        let file = files.iter().find(|file| file.exists());
        fs::write(file.expect("a memory cgroup"), limit_bytes.to_string()).unwrap();
        group
    }

    /// Allows 50 ms of CPU time in each of the kernel's default periods of 100 ms.
    pub fn with_half_a_cpu(parent: &Path) -> Cgroup {
        let group = Cgroup::create(parent);
        let files = ["cpu.max", "cpu.cfs_quota_us"].map(|name| group.0.join(name));
        let file = files.iter().find(|file| file.exists());
        fs::write(file.expect("a cpu cgroup"), "50000").unwrap();
        group
    }

    /// A counter of `cpu.stat`, such as `nr_throttled`.
    pub fn cpu_counter(&self, name: &str) -> u64 {
        let counters = fs::read_to_string(self.0.join("cpu.stat")).unwrap();
        let mut words = counters.split_whitespace().skip_while(|word| *word != name);
        words.nth(1).expect("a known counter").parse().unwrap()
    }

    /// The words for [`Settings::launcher`](super::process::Settings::launcher).
    pub fn launcher(&self) -> [&str; 4] {
        let enter = r#"echo $$ >"$0/cgroup.procs" && exec "$@""#;
        ["sh", "-c", enter, self.0.to_str().unwrap()]
    }

    fn create(parent: &Path) -> Cgroup {
        static CREATED: AtomicUsize = AtomicUsize::new(0);
        let number = CREATED.fetch_add(1, Ordering::Relaxed);
        let path = parent.join(format!("stele-test-{}-{number}", std::process::id()));
        if let Err(error) = fs::create_dir(&path) {
            panic!(
                "cannot create the cgroup {path:?}: {error}; choose a parent that you may write"
            );
        }
        Cgroup(path)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.0) {
            eprintln!("cannot remove {}: {error}", self.0.display());
        }
    }
}
