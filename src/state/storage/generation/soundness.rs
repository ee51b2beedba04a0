//! Verifies the files of a state against their checksums.
//!
//! RocksDB computes a file's checksum while it writes the file, and keeps it in the manifest. So the
//! check is end to end, also after a transfer. Files of earlier releases have checksums only for
//! their blocks and values, which RocksDB can verify only for the whole state at once.

use std::collections::BTreeSet;
use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rocksdb::{AsRawPtr as _, LiveFile};
use rustix::fs::OFlags;

use super::Generation;
use super::manifest_file::read_manifest;
use super::wrong_data::WrongData;
use crate::state::storage::copies::manifest::StateFile;
use crate::state::storage::{Bounds, Column, DiskFailure, Engine, FailureKind, StorageError};

/// The size of one read. A sync of the log waits for at most this much.
const CHUNK_BYTES: usize = 256 << 10;

/// Direct reads need a buffer that is aligned to the disk's blocks.
const ALIGNMENT: usize = 4096;

/// RocksDB may be writing the manifest, so a finding counts only if it repeats this often.
const LOOKS: u32 = 3;
const LOOK_INTERVAL: Duration = Duration::from_millis(200);

impl Engine {
    /// What was found to be wrong with the current state.
    pub(crate) fn damage(&self) -> Option<DiskFailure> {
        let wrong_data = self.wrong_data().map(|wrong| DiskFailure {
            kind: FailureKind::Corrupt,
            file: None,
            text: wrong.finding,
        });
        wrong_data.or_else(|| self.present().damage.get())
    }

    pub fn wrong_data(&self) -> Option<WrongData> {
        self.present().wrong_data.lock().clone()
    }

    /// Marks the current state. After an error the mark holds too, but only until a restart.
    pub fn mark_wrong(&self, wrong: WrongData) -> Result<(), StorageError> {
        let generation = self.generation();
        *generation.wrong_data.lock() = Some(wrong.clone());
        let written = wrong.write(generation.db.path());
        self.memory.findings.notify_waiters();
        written
    }

    /// Removes that mark, because an operator has chosen this data over a majority's. A state that
    /// contradicts itself keeps the mark, because the next scrub would set it again.
    pub(crate) fn accept_data(&self) -> Result<(), StorageError> {
        let generation = self.generation();
        let is_outvoted = |wrong: &mut WrongData| !wrong.majority.is_empty();
        let Some(wrong) = generation.wrong_data.lock().take_if(is_outvoted) else {
            return Ok(());
        };
        tracing::warn!(finding = wrong.finding, "serving data that was found wrong");
        WrongData::remove(generation.db.path())
    }

    /// The last failed read since a verification passed. It need not be damage yet.
    pub(crate) fn last_failed_read(&self) -> Option<DiskFailure> {
        self.present().damage.last_failure()
    }

    /// Asks for [`Engine::verify`]: a copy of the state was damaged, perhaps only on its way.
    pub(crate) fn suspect(&self) {
        self.is_suspected.store(true, Relaxed);
        self.memory.findings.notify_waiters();
    }

    pub(crate) fn take_suspicion(&self) -> bool {
        self.is_suspected.swap(false, Relaxed)
    }

    /// Verifies all files of the state, and sets or clears the [`Engine::damage`] that concerns them.
    pub(crate) fn verify(&self) -> Result<(), StorageError> {
        let generation = self.generation();
        let failed_read = self.last_failed_read();
        for file in failed_first(self.files()?, failed_read.as_ref()) {
            self.verify_file(&file)?;
        }
        generation.verify_live_blocks(failed_read.as_ref())?;
        generation.damage.clear()
    }

    /// Like [`Engine::verify`], but after a single I/O error it reads only the file that has failed.
    pub(crate) fn verify_after_failed_read(&self) -> Result<(), StorageError> {
        let single_error = self.last_failed_read().filter(|_| self.damage().is_none());
        let name = single_error.and_then(|failure| failure.file);
        let files = self.files()?;
        let Some(file) = files.iter().find(|file| name.as_ref() == Some(&file.name)) else {
            return self.verify();
        };

        self.verify_file(file)?;
        self.generation().damage.forget_single_error();
        Ok(())
    }

    /// Verifies the files that describe the state, and returns those that have a checksum. This and
    /// the following calls set [`Engine::damage`].
    pub(crate) fn files(&self) -> Result<Vec<StateFile>, StorageError> {
        let generation = self.generation();
        let listed = self.dirs.lock().verify();
        let mut files = listed
            .and_then(|()| generation.live_files())
            .map_err(|error| generation.damage.note(error))?;
        files.retain(|file| file.checksum.is_some());
        Ok(files)
    }

    /// Verifies a file on the disk itself, unless the state no longer has it. Returns the bytes read.
    pub(crate) fn verify_file(&self, file: &StateFile) -> Result<u64, StorageError> {
        let generation = self.generation();
        match verify_file(generation.db.path(), file, open_direct) {
            Err(error) if self.files()?.contains(file) => Err(generation.damage.note(error)),
            verified => Ok(verified.unwrap_or(0)),
        }
    }

    /// Call this before a merge that could be left out. If a merge meets damage, RocksDB takes no more
    /// writes, whereas a member that only knows of the damage keeps serving.
    pub(in crate::state::storage) fn verify_inputs(
        &self,
        tables: &[LiveFile],
    ) -> Result<(), StorageError> {
        let names = tables
            .iter()
            .map(|table| table.name.trim_start_matches('/'));
        let names = BTreeSet::from_iter(names);
        for file in self.files()? {
            if names.contains(&*file.name) {
                self.verify_file(&file)?;
            }
        }
        Ok(())
    }

    /// Verifies the files that [`Engine::files`] leaves out.
    pub(crate) fn verify_old_files(&self) -> Result<(), StorageError> {
        self.generation().verify_live_blocks(None)
    }

    /// Whether the manifest of a state that is opened read-only has no record that RocksDB has skipped.
    pub(crate) fn has_whole_manifest(&self) -> Result<bool, StorageError> {
        Ok(read_manifest(self.generation().db.path())?.is_whole)
    }

    /// Verifies a state that is opened read-only.
    pub(crate) fn verify_unchanging(&self) -> Result<(), StorageError> {
        self.verify_unchanging_after(None)
    }

    /// Like [`Engine::verify_unchanging`], for a state in which a read has failed with this error.
    pub(crate) fn verify_unchanging_after(
        &self,
        failed_read: Option<&DiskFailure>,
    ) -> Result<(), StorageError> {
        let generation = self.generation();
        let dir = generation.db.path();
        let files = failed_first(read_manifest(dir)?.files, failed_read);
        for file in files.iter().filter(|file| file.checksum.is_some()) {
            verify_file(dir, file, |path| File::open(path))?;
        }
        generation.verify_blocks(&files, failed_read)
    }
}

impl Generation {
    /// The files in the manifest of an open state. Fails unless a start would find that state.
    fn live_files(&self) -> Result<Vec<StateFile>, StorageError> {
        let look = || {
            let tables = self.db.live_files()?;
            let number = |name: &str| {
                name.trim_matches(|it: char| !it.is_ascii_digit())
                    .parse()
                    .ok()
            };
            let newest = tables.iter().filter_map(|table| number(&table.name)).max();
            let listing = read_manifest(self.db.path())?;
            match listing.is_whole && newest <= Some(listing.last_number) {
                true => Ok(listing.files),
                false => Err(StorageError::damaged(
                    self.db.path(),
                    "the MANIFEST has a bad record, or is truncated",
                )),
            }
        };
        (1..LOOKS).fold(look(), |found, _| {
            found.or_else(|_| {
                std::thread::sleep(LOOK_INTERVAL);
                look()
            })
        })
    }

    fn verify_live_blocks(&self, failed_read: Option<&DiskFailure>) -> Result<(), StorageError> {
        let verified = self
            .live_files()
            .and_then(|files| self.verify_blocks(&files, failed_read));
        verified.map_err(|error| self.damage.note(error))
    }

    /// Verifies the blocks of all tables if one has no checksum, and likewise all blob files. It
    /// also does so after a read has found wrong content, which a file's checksum may include.
    fn verify_blocks(
        &self,
        files: &[StateFile],
        failed_read: Option<&DiskFailure>,
    ) -> Result<(), StorageError> {
        let was_corrupt = failed_read.is_some_and(|failure| failure.kind == FailureKind::Corrupt);
        let is_due = |kind| {
            was_corrupt
                || files
                    .iter()
                    .any(|file| file.checksum.is_none() && file.name.ends_with(kind))
        };
        if is_due(".sst") {
            self.verify_tables()?;
        }
        if is_due(".blob") {
            // Format 1 kept its large values in `Current`.
            for column in [Column::Values, Column::Current]
                .into_iter()
                .filter(|it| self.has_column(*it))
            {
                let mut rows = self.rows(column, Bounds::default().bulk());
                rows.seek(&[]);
                while rows.row()?.is_some() {
                    rows.step();
                }
            }
        }
        Ok(())
    }

    #[allow(unsafe_code, reason = "the crate `rocksdb` lacks this function")]
    fn verify_tables(&self) -> Result<(), StorageError> {
        let mut error = std::ptr::null_mut();
        // SAFETY: `self.db` is open during the call. RocksDB leaves `error` null, or sets it to a
        // C string that the caller must free.
        unsafe {
            librocksdb_sys::rocksdb_verify_checksum(self.db.as_raw_ptr(), &raw mut error);
            if error.is_null() {
                return Ok(());
            }
            let text = CStr::from_ptr(error).to_string_lossy().into_owned();
            librocksdb_sys::rocksdb_free(error.cast());
            Err(StorageError::Engine(text))
        }
    }
}

/// Puts the file that the error names first, so that damage is confirmed without reading the rest.
fn failed_first(mut files: Vec<StateFile>, failed_read: Option<&DiskFailure>) -> Vec<StateFile> {
    let name = failed_read.and_then(|failure| failure.file.as_ref());
    files.sort_by_key(|file| name != Some(&file.name));
    files
}

/// Bypasses the page cache where the file system allows it: the cache could hide damage, and would
/// lose what clients need. Nothing is written, but closing a file that was opened only for reading
/// would look like another program's copy to `node::live_copy`.
fn open_direct(path: &Path) -> io::Result<File> {
    let flags = OFlags::DIRECT.bits().cast_signed();
    File::options()
        .read(true)
        .write(true)
        .custom_flags(flags)
        .open(path)
}

fn verify_file(
    dir: &Path,
    file: &StateFile,
    open: fn(&Path) -> io::Result<File>,
) -> Result<u64, StorageError> {
    let path = dir.join(&file.name);
    let failed = |error| StorageError::files(&path, &error);
    let (checksum, bytes) = match open(&path).and_then(checksum_of).map_err(failed) {
        Err(error) if !error.is_damage() => {
            File::open(&path).and_then(checksum_of).map_err(failed)?
        }
        read => read?,
    };
    match Some(checksum) == file.checksum {
        true => Ok(bytes),
        false => Err(StorageError::damaged(&path, "file checksum mismatch")),
    }
}

/// The file's checksum and size.
fn checksum_of(file: File) -> io::Result<(u32, u64)> {
    let mut buffer = vec![0; CHUNK_BYTES + ALIGNMENT];
    let start = buffer.as_ptr().align_offset(ALIGNMENT);
    let buffer = &mut buffer[start..][..CHUNK_BYTES];
    let (mut checksum, mut offset, size) = (0, 0, file.metadata()?.len());
    while offset < size
        && let read @ 1.. = file.read_at(buffer, offset)?
    {
        checksum = crc32c::crc32c_append(checksum, &buffer[..read]);
        offset += read as u64;
    }
    Ok((checksum, offset))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::state::storage::tests::{open_with_fixed_files, put};

    fn filled(dir: &Path) -> std::sync::Arc<Engine> {
        let engine = open_with_fixed_files(dir);
        put(&engine, Column::Current, b"key", b"value");
        put(&engine, Column::Values, b"key", &Vec::from_iter(0..=255));
        engine.flush().unwrap();
        engine
    }

    fn flip(path: &Path, offset: usize) {
        let mut bytes = fs::read(path).unwrap();
        bytes[offset] ^= 1;
        fs::write(path, bytes).unwrap();
    }

    #[test]
    fn damage_to_any_file_marks_the_state_until_it_is_gone() {
        let dir = tempfile::tempdir().unwrap();
        let engine = filled(dir.path());
        let state = engine.files_dir();
        let manifest = fs::read_to_string(state.join("CURRENT")).unwrap();
        let mut names = Vec::from_iter(engine.files().unwrap().into_iter().map(|file| file.name));
        assert_eq!(names.len(), 3, "two tables and a blob file have checksums");
        names.extend([manifest.trim_end(), "CURRENT"].map(str::to_owned));
        let damages: [fn(&Path); 3] = [
            |path| flip(path, 10),
            |path| fs::write(path, "").unwrap(),
            |path| fs::remove_file(path).unwrap(),
        ];
        for path in names.iter().map(|name| state.join(name)) {
            let sound = fs::read(&path).unwrap();
            for damage in damages {
                damage(&path);
                assert!(
                    engine.verify().is_err() && engine.damage().is_some(),
                    "{path:?}"
                );
                fs::write(&path, &sound).unwrap();
                assert_eq!((engine.verify(), engine.damage()), (Ok(()), None));
            }
        }
    }

    #[test]
    fn the_mark_of_wrong_data_outlasts_a_verification_and_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let open = || open_with_fixed_files(dir.path());
        let wrong = WrongData {
            finding: "its keys differ".to_owned(),
            majority: vec![0xa, u64::MAX],
        };
        let engine = open();
        engine.mark_wrong(wrong.clone()).unwrap();
        engine.verify().unwrap();
        assert_eq!(engine.damage().unwrap().text, wrong.finding);
        drop(engine);

        assert_eq!(open().wrong_data(), Some(wrong));
        open().accept_data().unwrap();
        assert_eq!(open().damage(), None);
    }

    #[test]
    fn one_io_error_verifies_only_the_file_that_it_names() {
        let dir = tempfile::tempdir().unwrap();
        let engine = filled(dir.path());
        let files = engine.files().unwrap();
        let [sound, damaged] = [0, 1].map(|number| engine.files_dir().join(&files[number].name));
        flip(&damaged, 10);

        for (named, is_found) in [(sound, false), (damaged, true)] {
            let error = StorageError::files(&named, &rustix::io::Errno::IO.into());
            engine.generation().damage.note(error);
            assert_eq!(engine.verify_after_failed_read().is_err(), is_found);
            assert_eq!(engine.last_failed_read().is_some(), is_found);
        }
    }

    #[test]
    fn a_file_without_a_checksum_is_verified_by_its_parts() {
        for (kind, offset) in [(".sst", 5), (".blob", 200)] {
            let dir = tempfile::tempdir().unwrap();
            let engine = filled(dir.path());
            let mut files = engine.files().unwrap();
            files.retain(|file| file.name.ends_with(kind));
            files[0].checksum = None;
            assert_eq!(engine.generation().verify_blocks(&files, None), Ok(()));
            flip(&engine.files_dir().join(&files[0].name), offset);
            assert!(
                engine
                    .generation()
                    .verify_blocks(&files, None)
                    .unwrap_err()
                    .is_damage()
            );
        }
    }
}
