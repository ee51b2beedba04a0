//! A member's disk whose reads or syncs can be delayed. `slow_disk.c` is its file system.
//!
//! The delay is below the page cache, so it reaches stele's `pread` and etcd's page faults alike.

use std::io::Write as _;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::LazyLock;

use parking_lot::Mutex;
use tempfile::TempDir;

use crate::compiler::compile;
use crate::support::child::{Child, Command};

static PROGRAM: LazyLock<PathBuf> =
    LazyLock::new(|| compile("conditions/slow_disk.c", &["-pthread", "-lfuse3"]));

/// Unmounted when dropped.
pub struct SlowDisk {
    root: TempDir,
    child: Mutex<Child>,
}

impl SlowDisk {
    /// The disk starts without delays.
    pub fn mount() -> SlowDisk {
        let root = tempfile::tempdir().unwrap();
        let folders = ["files", "disk"].map(|name| root.path().join(name));
        for folder in &folders {
            std::fs::create_dir(folder).unwrap();
        }
        let child = Command::new(&*PROGRAM)
            .args(folders)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            // It must not be killed: during an eviction, it could wait for itself in the
            // kernel forever. It exits when this process closes its stdin.
            .without_reaper()
            .spawn();
        let child = Mutex::new(child.unwrap());
        read_count(&mut child.lock());
        SlowDisk { root, child }
    }

    pub fn flag(&self) -> String {
        format!("--data-dir={}/disk/data", self.root.path().display())
    }

    /// Sets the delay of `reads` or `syncs`, and returns how many of them were delayed so far.
    pub fn delay(&self, calls: &str, milliseconds: u64) -> u64 {
        let mut child = self.child.lock();
        let command = format!("{calls} {milliseconds}\n");
        let input = child.stdin.as_mut().expect("stdin is a pipe");
        input.write_all(command.as_bytes()).unwrap();
        read_count(&mut child)
    }
}

impl Drop for SlowDisk {
    fn drop(&mut self) {
        // `wait` closes the child's stdin first.
        let exited = self.child.get_mut().wait();
        exited.expect("a child of ours can be waited for");
    }
}

fn read_count(child: &mut Child) -> u64 {
    let line = child.read_line().unwrap();
    let count = line.trim().parse();
    count.expect("the slow disk has exited; it needs /dev/fuse and the right to mount")
}
