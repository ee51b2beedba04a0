//! Rotates log files as etcd does. A full `etcd.log` is renamed to
//! `etcd-2026-07-29T10-00-00.123.log`, and a new `etcd.log` is created. Rotated files are
//! compressed and removed as configured.
//!
//! A single background thread compresses and removes rotated files, so logging is not delayed.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};
use std::time::{Duration, SystemTime};

use flate2::Compression;
use flate2::write::GzEncoder;

/// When to rotate a log file, and how to treat rotated files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rotation {
    /// The file is rotated when the next line would make it larger than this.
    pub max_bytes: u64,
    /// How long to keep rotated files. `None` means forever.
    pub max_age: Option<Duration>,
    /// How many rotated files to keep. `None` means all.
    pub max_backups: Option<usize>,
    /// Whether to gzip rotated files.
    pub compresses: bool,
}

/// The current log file and its size.
pub(super) struct RotatingFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    rotation: Rotation,
    /// The most recently started cleanup thread. A file that is rotated while it runs may not be
    /// cleaned up until the next rotation.
    cleanup: Option<JoinHandle<()>>,
}

impl RotatingFile {
    pub(super) fn open(path: &Path, rotation: Rotation) -> io::Result<RotatingFile> {
        let file = open(path)?;
        Ok(RotatingFile {
            path: path.to_path_buf(),
            bytes: file.metadata()?.len(),
            file,
            rotation,
            cleanup: None,
        })
    }

    fn rotate(&mut self) -> io::Result<()> {
        match fs::rename(&self.path, rotated_name(&self.path, &super::timestamp())) {
            // Another process has moved or removed the file. Start a new one anyway.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            renamed => renamed?,
        }
        let permissions = self.file.metadata()?.permissions();
        self.file = open(&self.path)?;
        self.file.set_permissions(permissions)?;
        self.bytes = 0;
        if self.cleanup.as_ref().is_none_or(JoinHandle::is_finished) {
            let (path, rotation) = (self.path.clone(), self.rotation.clone());
            let thread = thread::Builder::new().name("stele-logs".to_owned());
            self.cleanup = Some(thread.spawn(move || {
                if let Err(error) = clear(&path, &rotation) {
                    // Write to stderr directly. Logging would re-enter this code, and `eprintln!`
                    // panics if stderr is closed.
                    let text = format!(
                        "cannot delete or compress the rotated log files of {}: {error}",
                        path.display()
                    );
                    let _ = writeln!(io::stderr(), "{text}");
                }
            })?);
        }
        Ok(())
    }
}

impl Write for RotatingFile {
    /// Appends a whole line. Rotates the file first if it is full.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let after = self.bytes + line.len() as u64;
        if after > self.rotation.max_bytes && self.bytes > 0 {
            self.rotate()?;
        }
        if let Err(error) = self.file.write_all(line) {
            // Remove a partly written line, so that the next one is not joined to it.
            if self.file.metadata()?.len() > self.bytes {
                self.file.set_len(self.bytes)?;
            }
            return Err(error);
        }
        self.bytes += line.len() as u64;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// As in etcd, only the owner can read a new file. If an operator changes its mode, `rotate` copies
/// that mode to later files.
fn open(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.create(true).append(true).mode(0o600).open(path)
}

/// The name of a rotated file: the time, with milliseconds, is inserted before the extension.
fn rotated_name(path: &Path, timestamp: &str) -> PathBuf {
    // `timestamp` looks like 2026-07-29T10:00:00.123456Z.
    let time = timestamp[..23].replace(':', "-");
    let (stem, extension) = parts(path);
    path.with_file_name(format!("{stem}-{time}{extension}"))
}

/// Splits a file name into stem and extension. The extension includes the dot.
fn parts(path: &Path) -> (String, String) {
    let stem = path.file_stem().unwrap_or_default().display().to_string();
    let extension = path.extension().filter(|text| !text.is_empty());
    let extension = extension.map(|text| format!(".{}", text.display()));
    (stem, extension.unwrap_or_default())
}

/// Removes rotated files beyond the age or count limit, and compresses the rest if configured.
fn clear(path: &Path, rotation: &Rotation) -> io::Result<()> {
    let now = SystemTime::now();
    for (position, old) in old_files(path)?.into_iter().enumerate() {
        let modified = fs::metadata(&old)?.modified()?;
        let age = now.duration_since(modified).unwrap_or_default();
        let is_one_too_many = rotation.max_backups.is_some_and(|max| position >= max);
        if is_one_too_many || rotation.max_age.is_some_and(|max| age > max) {
            fs::remove_file(&old)?;
        } else if rotation.compresses && old.extension().is_none_or(|last| last != "gz") {
            compress(&old)?;
        }
    }
    Ok(())
}

/// The rotated files of `path`, newest first.
fn old_files(path: &Path) -> io::Result<Vec<PathBuf>> {
    let (stem, extension) = parts(path);
    let mut found = Vec::new();
    for entry in fs::read_dir(path.with_file_name("."))? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let plain = name.strip_suffix(".gz").unwrap_or(&name);
        let time = plain
            .strip_prefix(&stem)
            .and_then(|rest| rest.strip_prefix('-'))
            .and_then(|rest| rest.strip_suffix(&extension));
        // Match only names made by `rotated_name`, so that unrelated files are never removed.
        if time.is_some_and(is_time) {
            found.push(entry.path());
        }
    }
    // Sorting by name sorts by time.
    found.sort();
    found.reverse();
    Ok(found)
}

/// Whether `text` has the time format of [`rotated_name`].
fn is_time(text: &str) -> bool {
    text.replace(|c: char| c.is_ascii_digit(), "0") == "0000-00-00T00-00-00.000"
}

/// Compresses a file. Removes the original only after the copy is synced.
fn compress(path: &Path) -> io::Result<()> {
    let mut name = path.as_os_str().to_owned();
    name.push(".gz");
    let mut plain = File::open(path)?;
    let mode = plain.metadata()?.mode();
    let mut options = OpenOptions::new();
    options.create(true).write(true).truncate(true).mode(mode);
    let mut encoder = GzEncoder::new(options.open(name)?, Compression::default());
    io::copy(&mut plain, &mut encoder)?;
    encoder.finish()?.sync_all()?;
    fs::remove_file(path)
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt as _;

    use flate2::read::GzDecoder;

    use super::*;

    /// Opens `etcd.log` in a new directory, with a limit of ten bytes.
    fn small_log() -> (tempfile::TempDir, PathBuf, RotatingFile) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("etcd.log");
        let rotation = Rotation {
            max_bytes: 10,
            max_age: None,
            max_backups: None,
            compresses: false,
        };
        let file = RotatingFile::open(&path, rotation).unwrap();
        (dir, path, file)
    }

    fn names(folder: &Path) -> Vec<String> {
        let entries = fs::read_dir(folder).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<String> = names.collect();
        names.sort();
        names
    }

    #[test]
    fn a_removed_file_is_created_again() {
        let (dir, path, mut file) = small_log();
        file.write_all(b"1234567890").unwrap();
        fs::remove_file(&path).unwrap();
        file.write_all(b"next").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"next");
        assert_eq!(names(dir.path()), ["etcd.log"]);
    }

    #[test]
    fn a_full_file_is_renamed_with_a_timestamp() {
        let (dir, path, first) = small_log();
        fs::write(&path, "before").unwrap();
        let mut file = RotatingFile::open(&path, first.rotation).unwrap();
        file.write_all(b"1234").unwrap();
        assert_eq!(names(dir.path()), ["etcd.log"], "ten bytes still fit");
        file.write_all(b"a line longer than a file").unwrap();
        let names = names(dir.path());
        assert_eq!(names.len(), 2, "{names:?}");
        let time = names[0].strip_prefix("etcd-").unwrap();
        assert!(is_time(time.strip_suffix(".log").unwrap()), "{names:?}");
        assert_eq!(fs::read(dir.path().join(&names[0])).unwrap(), b"before1234");
        assert_eq!(fs::read(&path).unwrap(), b"a line longer than a file");
    }

    #[test]
    fn a_new_file_gets_the_mode_of_the_rotated_one() {
        let (dir, path, mut file) = small_log();
        let mode = || fs::metadata(&path).unwrap().mode() & 0o777;
        assert_eq!(mode(), 0o600);
        fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        file.write_all(b"1234567890").unwrap();
        file.write_all(b"next").unwrap();
        assert_eq!((names(dir.path()).len(), mode()), (2, 0o640));
    }

    #[test]
    fn old_files_are_compressed_and_the_oldest_removed() {
        let (dir, path, file) = small_log();
        let times = ["01", "02", "03"].map(|day| format!("2026-07-{day}T10:00:00.123456Z"));
        for time in &times {
            fs::write(rotated_name(&path, time), time).unwrap();
        }
        let foreign = ["etcd-notes.log", "other-2026-07-01T10-00-00.123.log"];
        for name in foreign {
            fs::write(dir.path().join(name), "precious").unwrap();
        }
        let rotation = Rotation {
            max_backups: Some(2),
            compresses: true,
            ..file.rotation
        };
        clear(&path, &rotation).unwrap();
        assert_eq!(
            names(dir.path()),
            [
                "etcd-2026-07-02T10-00-00.123.log.gz",
                "etcd-2026-07-03T10-00-00.123.log.gz",
                "etcd-notes.log",
                "etcd.log",
                "other-2026-07-01T10-00-00.123.log",
            ]
        );
        let file = File::open(dir.path().join("etcd-2026-07-03T10-00-00.123.log.gz")).unwrap();
        assert_eq!(io::read_to_string(GzDecoder::new(file)).unwrap(), times[2]);
        // A second run changes nothing.
        clear(&path, &rotation).unwrap();
        assert_eq!(names(dir.path()).len(), 5);
    }
}
