//! Removes the temporary copies of the data that a command makes, even if the command is killed.
//!
//! A temporary file needs nothing from here: it has no name, so the kernel frees it. But a store is a
//! directory, and a file that will be renamed needs a name. For those, the command starts a
//! [`Cleaner`]: a second process that waits until its stdin closes, which any exit of the command does.
//!
//! ```text
//! command ──── pipe ────> cleaner: reads until the end, then removes the leftover
//! ```
//!
//! When a container ends, the cleaner dies too. So after SIGINT or SIGTERM, the command removes a
//! [`ScratchDir`] by itself ([`interrupt`]). After SIGKILL, the next command that makes one in the
//! same place removes the abandoned one.

use std::ffi::OsString;
use std::fs::{self, File, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};

use clap::{Parser, ValueEnum};
use rustix::io::Errno;
use rustix::process::{Signal, geteuid};

use super::signals::{Signals, interrupt};
use crate::state::storage::OpenError;
use crate::state::storage::data_dir::{Conversion, NewDataDir, remove_dir};

/// The first argument of the cleaner's process.
pub(super) const CLEANER_ARGUMENT: &str = "clean-up-after";

/// How the name of a [`ScratchDir`] begins.
const SCRATCH_DIR_PREFIX: &str = "stele-tmp-";

/// How the name ends. A folder that a person has named, as with a date, is unlikely to match.
const RANDOM_CHARACTERS: usize = 20;

const OWNER_ONLY: u32 = 0o700;

/// A temporary directory that only its owner can read.
pub(super) struct ScratchDir {
    path: PathBuf,
    /// Tells other commands that the directory is in use. `None` on a file system without locks.
    _lock: Option<File>,
    _cleaner: Cleaner,
}

impl ScratchDir {
    pub(super) fn create_in(parent: &Path) -> io::Result<ScratchDir> {
        // As with the cleaner, a backup or a restore matters more than its cleanup.
        let mut interruptible = interrupt::lock();
        if let Err(error) = interruptible.listen() {
            eprintln!(
                "Warning: cannot catch signals: {error}; if this command is stopped, its temporary \
                 files may stay in {parent:?}"
            );
        }

        let prefix = prefix_of_this_boot();
        remove_abandoned(parent, &prefix);

        let mut builder = tempfile::Builder::new();
        builder.prefix(&prefix).rand_bytes(RANDOM_CHARACTERS);
        builder.permissions(Permissions::from_mode(OWNER_ONLY));
        let dir = builder.tempdir_in(parent)?;
        allow_owner(dir.path())?;

        // Wait for the lock, because another command may be testing it.
        let lock = File::open(dir.path())?;
        let is_locked = lock.lock().is_ok();
        interruptible.dirs.push(dir.path().to_owned());
        Ok(ScratchDir {
            _lock: is_locked.then_some(lock),
            _cleaner: Cleaner::start(Leftover::Directory, dir.path()),
            path: dir.keep(),
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        let mut interruptible = interrupt::lock();
        warn_unless_removed(&self.path, remove_dir(&self.path));
        interruptible.dirs.retain(|dir| *dir != self.path);
    }
}

/// A backup script may set a umask such as 177, which would make the directory unusable.
fn allow_owner(dir: &Path) -> io::Result<()> {
    let mode = dir.metadata()?.mode();
    if mode & OWNER_ONLY == OWNER_ONLY {
        return Ok(());
    }
    fs::set_permissions(dir, Permissions::from_mode(mode | OWNER_ONLY))
}

/// Whether `path` is a [`ScratchDir`] of any boot that no command on this machine uses.
pub(super) fn is_unused_scratch_dir(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let rest = name.strip_prefix(SCRATCH_DIR_PREFIX).unwrap_or_default();
    let is_generated = rest.split_once('-').is_some_and(|(boot, random)| {
        u32::from_str_radix(boot, 16).is_ok() && random.len() == RANDOM_CHARACTERS
    });
    let is_locked = |dir: File| matches!(dir.try_lock(), Err(TryLockError::WouldBlock));
    is_generated && !File::open(path).is_ok_and(is_locked)
}

/// Names the running kernel. On a network volume, a lock says nothing about other machines' commands.
fn prefix_of_this_boot() -> String {
    let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok();
    let boot = match boot_id.as_ref().and_then(|id| id.get(..8)) {
        Some(start) => start.to_owned(),
        // This matches no earlier directory.
        None => format!("{:08x}", rand::random::<u32>()),
    };
    format!("{SCRATCH_DIR_PREFIX}{boot}-")
}

fn remove_abandoned(parent: &Path, prefix: &str) {
    // A user may be allowed to write to a directory, but not to list it.
    for entry in parent.read_dir().into_iter().flatten().flatten() {
        let path = entry.path();
        if entry.file_name().to_string_lossy().starts_with(prefix) && is_abandoned(&path) {
            warn_unless_removed(&path, remove_dir(&path));
        }
    }
}

/// Whether `path` is a directory of this user that has content, and that no command has locked.
fn is_abandoned(path: &Path) -> bool {
    let is_own = |found: fs::Metadata| found.is_dir() && found.uid() == geteuid().as_raw();
    if !path.symlink_metadata().is_ok_and(is_own) {
        return false;
    }

    // An empty directory may be so new that its command has not locked it yet.
    let has_content = path.read_dir().is_ok_and(|mut list| list.next().is_some());
    has_content && File::open(path).is_ok_and(|dir| dir.try_lock().is_ok())
}

fn warn_unless_removed(path: &Path, outcome: Result<(), impl std::fmt::Display>) {
    if let Err(error) = outcome {
        eprintln!("Warning: cannot remove the temporary files in {path:?}: {error}; delete them");
    }
}

/// What a killed command leaves at a path.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum Leftover {
    /// A [`ScratchDir`].
    Directory,
    /// The unfinished store in a new data directory.
    Restore,
    /// etcd's unfinished database in a member's data directory.
    Conversion,
}

/// The process that removes a leftover if this process ends before the value is dropped.
pub(super) struct Cleaner(Option<Child>);

impl Cleaner {
    /// A failure is only a warning, because a backup or a restore matters more than its cleanup.
    pub(super) fn start(leftover: Leftover, path: &Path) -> Cleaner {
        let kind = leftover.to_possible_value().expect("no kind is skipped");
        // Through this path the process gets another name, so `killall stele` spares it.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("cleaner");
        command.args([CLEANER_ARGUMENT, kind.get_name(), "--"]);
        command.arg(path);
        command.stdin(Stdio::piped()).stdout(Stdio::null());
        // Ctrl-C and `timeout` signal the command's whole process group.
        command.process_group(0);

        match command.spawn() {
            Ok(child) => Cleaner(Some(child)),
            Err(error) => {
                eprintln!(
                    "Warning: cannot start /proc/self/exe: {error}; if this command is killed, its \
                     temporary files stay in {path:?}"
                );
                Cleaner(None)
            }
        }
    }
}

impl Drop for Cleaner {
    /// The command has cleaned up by itself.
    fn drop(&mut self) {
        if let Some(child) = &mut self.0
            && let Err(error) = child.kill().and_then(|()| child.wait())
            // If SIGCHLD is ignored, the kernel has already removed the process.
            && Errno::from_io_error(&error) != Some(Errno::CHILD)
        {
            eprintln!("Warning: cannot end process {}: {error}", child.id());
        }
    }
}

#[derive(Parser)]
struct CleanerArguments {
    leftover: Leftover,
    path: PathBuf,
}

/// Runs the cleaner's process. `args` begins with [`CLEANER_ARGUMENT`].
pub(super) fn clean_up_after_parent(args: impl Iterator<Item = OsString>) -> ExitCode {
    let CleanerArguments { leftover, path } = CleanerArguments::parse_from(args);
    let outcome = wait_for_parent().and_then(|()| remove(leftover, &path));
    let code = ExitCode::from(u8::from(outcome.is_err()));
    warn_unless_removed(&path, outcome);
    code
}

fn wait_for_parent() -> io::Result<()> {
    // systemd stops a unit by signalling all its processes. This one must outlive the command.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()?;
    let _context = runtime.enter();
    Signals::listen(&[Signal::INT, Signal::TERM, Signal::HUP], None)?;

    io::copy(&mut io::stdin(), &mut io::sink())?;
    Ok(())
}

fn remove(leftover: Leftover, path: &Path) -> io::Result<()> {
    let outcome = match leftover {
        Leftover::Directory => return remove_dir(path),
        Leftover::Restore => NewDataDir::discard_unfinished(path),
        Leftover::Conversion => Conversion::discard_undecided(path),
    };
    match outcome {
        // A server or another command has locked the data directory, and is responsible for it now.
        Ok(()) | Err(OpenError::Refused { .. }) => Ok(()),
        Err(error) => Err(io::Error::other(error)),
    }
}
