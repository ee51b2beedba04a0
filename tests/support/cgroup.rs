//! A memory cgroup for one server, in version 1 or 2. The kernel kills a server that exceeds it.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

/// A cgroup that is removed on drop. Its process must have exited by then.
pub struct Cgroup(PathBuf);

impl Cgroup {
    pub fn below(parent: &Path, limit_bytes: usize) -> Cgroup {
        static CREATED: AtomicUsize = AtomicUsize::new(0);
        let number = CREATED.fetch_add(1, Ordering::Relaxed);
        let group = Cgroup(parent.join(format!("stele-test-{}-{number}", std::process::id())));
        fs::create_dir(&group.0).unwrap();
        let files = ["memory.max", "memory.limit_in_bytes"].map(|name| group.0.join(name));
        let file = files.iter().find(|file| file.exists());
        fs::write(file.expect("a memory cgroup"), limit_bytes.to_string()).unwrap();
        group
    }

    /// The words for [`Settings::launcher`](super::process::Settings::launcher).
    pub fn launcher(&self) -> [&str; 4] {
        let enter = r#"echo $$ >"$0/cgroup.procs" && exec "$@""#;
        ["sh", "-c", enter, self.0.to_str().unwrap()]
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.0) {
            eprintln!("cannot remove {}: {error}", self.0.display());
        }
    }
}
