//! One real file system on each disk of `volatile_disks.c`. A member has the disk of its number.

use std::io::Write as _;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::LazyLock;

use tempfile::TempDir;

use crate::compiler::compile;
use crate::support::child::{Child, Command};
use crate::support::wait::Wait;

static PROGRAM: LazyLock<PathBuf> =
    LazyLock::new(|| compile("power/volatile_disks.c", &["-lfuse3"]));

/// Unmounted when dropped.
pub struct Disks {
    root: TempDir,
    child: Child,
    count: usize,
    /// The disks that a cut hits.
    victims: Vec<usize>,
}

impl Disks {
    /// The seed decides which sectors a cut loses.
    pub fn new(count: usize, file_system: &str, seed: u64) -> Disks {
        let root = tempfile::tempdir().unwrap();
        let devices = root.path().join("devices");
        std::fs::create_dir(&devices).unwrap();
        let child = Command::new(&*PROGRAM)
            .arg(devices)
            .arg(seed.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            // It must outlive the file systems, also after Ctrl-C. It exits when its stdin ends.
            .without_reaper()
            .spawn()
            .unwrap();
        let mut disks = Disks {
            root,
            child,
            count,
            victims: Vec::from_iter(0..count),
        };
        assert!(disks.have_power());
        disks.on_each(&format!("mkdir $disk; mkfs.{file_system} -q devices/$disk"));
        disks.mount();
        disks
    }

    pub fn flag(&self, member: usize) -> String {
        format!("--data-dir={}/{member}/data", self.root.path().display())
    }

    pub fn log_flag(&self, disk: usize) -> String {
        format!("--wal-dir={}/{disk}/log", self.root.path().display())
    }

    /// Slows one disk down until the next cut. The delay also applies to a flush that has begun.
    pub fn delay_flushes(&mut self, disk: usize, milliseconds: u64) {
        self.command(&format!("slow {disk} {milliseconds}"));
    }

    /// Lets later cuts hit only these disks.
    pub fn limit_cuts_to(&mut self, disks: &[usize]) {
        let mask: u32 = disks.iter().map(|disk| 1 << disk).sum();
        self.command(&format!("only {mask}"));
        self.victims = disks.to_vec();
    }

    /// Makes everything durable that was written so far.
    pub fn sync(&self) {
        self.on_each("sync --file-system $disk");
    }

    pub fn remove_data(&self) {
        self.on_each("rm -r $disk/data");
        self.sync();
    }

    /// Lets the power fail during a later flush of any disk. 1 is the next flush.
    pub fn cut_during_flush(&mut self, number: u32) {
        self.command(&format!("cut {number}"));
    }

    pub fn cut_now(&mut self) {
        self.command("cut 0");
    }

    pub fn have_power(&mut self) -> bool {
        self.command("state")
    }

    pub fn reject_writes_with(&mut self, text: &str) {
        self.command(&format!("reject {text}"));
    }

    pub fn accept_all_writes(&mut self) {
        self.command("reject");
    }

    /// Drops the kernel's caches, and lets the file systems recover from a cut. No member may run
    /// on the disks that were cut.
    pub async fn reboot(&mut self) {
        assert!(!self.have_power(), "unmounting would save the caches");
        self.on(&self.victims, "umount $disk");
        let wait = Wait::until("the loop devices are detached");
        while !self.command("restore") {
            wait.again(()).await;
        }
        self.mount();
    }

    fn mount(&self) {
        self.on(&self.victims, "mount -o loop devices/$disk $disk");
    }

    /// Returns whether the power is on.
    fn command(&mut self, command: &str) -> bool {
        const EXITED: &str = "the disks' program has exited; it needs root and /dev/fuse";
        let input = self.child.stdin.as_mut().expect("stdin is a pipe");
        let command = format!("{command}\n");
        input.write_all(command.as_bytes()).expect(EXITED);
        let answer = self.child.read_line().unwrap();
        assert!(!answer.is_empty(), "{EXITED}");
        answer == "on\n"
    }

    fn on_each(&self, script: &str) {
        self.on(&Vec::from_iter(0..self.count), script);
    }

    fn on(&self, disks: &[usize], script: &str) {
        for disk in disks {
            let output = Command::new("sh")
                .args(["-ec", script])
                .env("disk", disk.to_string())
                .current_dir(&self.root)
                .output()
                .unwrap();
            assert!(
                output.status.success() || std::thread::panicking(),
                "{script}: {output:?}"
            );
        }
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        self.on_each("umount --lazy $disk");
        // `wait` closes the child's stdin first.
        let exited = self.child.wait();
        exited.expect("a child of ours can be waited for");
    }
}
