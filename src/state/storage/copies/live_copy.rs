//! Supports backups that simply copy a running member's files, as kubeadm does with `cp -r`.
//!
//! `cp` fails if a file disappears after it was listed, so [`Engine::hold`] suspends deletions. The
//! copy then has every file that existed when it began, but its manifest may refer to newer files.
//! [`IncompleteState`] rolls such a state back to the last point for which all files are present.
//! Replaying the raft log restores the rest. The same rollback removes a torn write from the end of
//! the manifest.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::manifest::{self, Verdict};
use crate::state::storage::data_dir::{StateDirs, create_dir_durably, refused, remove_dir};
use crate::state::storage::{Column, Engine, Generation, OpenError, Settings, StorageError};

const WAY_OUT: &str = "restore a snapshot, or remove this member and add it again";

/// The files that a [`Hold`] keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeldFiles {
    RaftLog,
    State,
}

/// Keeps obsolete files on disk. Dropping the `Hold` may block while those files are deleted.
pub struct Hold {
    engine: Arc<Engine>,
    /// Set for [`HeldFiles::State`].
    generation: Option<Arc<Generation>>,
}

impl Engine {
    pub fn hold(self: &Arc<Self>, held: HeldFiles) -> Result<Hold, StorageError> {
        let generation = (held == HeldFiles::State).then(|| self.generation());
        match &generation {
            Some(generation) => generation.db.disable_file_deletions()?,
            None => _ = self.log_holds.fetch_add(1, Ordering::Relaxed),
        }
        let engine = self.clone();
        Ok(Hold { engine, generation })
    }

    /// Whether trimmed raft log files must stay on disk. A backup in progress may have copied the
    /// state before the last flush, and would then need the trimmed entries to catch up.
    pub fn is_log_held(&self) -> bool {
        self.log_holds.load(Ordering::Relaxed) > 0
    }

    /// Keeps the newest `count` trimmed files of the raft log on disk, even without a hold.
    pub(crate) fn spare_log_segments(&self, count: usize) {
        self.spared_log_segments.store(count, Ordering::Relaxed);
    }

    pub(crate) fn spared_log_segments(&self) -> usize {
        self.spared_log_segments.load(Ordering::Relaxed)
    }

    /// The folder with the files of the current state.
    pub(crate) fn files_dir(&self) -> PathBuf {
        self.generation().db.path().to_owned()
    }

    /// Whether RocksDB may close a file only to open another. Its limit is divided among shards,
    /// which fill unevenly, so half of that limit counts.
    pub(crate) fn is_short_of_descriptors(&self) -> bool {
        let generation = self.generation();
        let tables = Column::ALL.map(|column| generation.tables(column));
        let files = tables.iter().sum::<u64>() + generation.blobs().files;
        files > self.memory.max_open_files() / 2
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let Some(generation) = &self.generation else {
            self.engine.log_holds.fetch_sub(1, Ordering::Relaxed);
            return;
        };
        if let Err(error) = generation.db.enable_file_deletions() {
            tracing::warn!(%error, "obsolete files stay until the next start");
        }
    }
}

/// An unopened state whose manifest refers to a missing or truncated file, or is torn.
pub(crate) struct IncompleteState {
    dir: PathBuf,
    /// `None` if the manifest is torn.
    lacking: Option<String>,
    manifest_name: String,
    /// The longest prefix of the manifest that needs no missing or truncated file.
    usable: Option<Vec<u8>>,
}

impl IncompleteState {
    /// The advice with which its refusals end.
    pub(crate) const WAY_OUT: &str = WAY_OUT;

    /// Checks the state for missing files and a torn manifest. Call this before [`Engine::open`],
    /// which may overlook a missing file and which replaces the manifest. Fails if the manifest is
    /// damaged.
    pub(crate) fn find(state_dir: &Path) -> Result<Option<IncompleteState>, OpenError> {
        let dir = StateDirs::find(state_dir)?.current();
        IncompleteState::find_in(&dir).map_err(|error| match error.kind() {
            io::ErrorKind::Other => refused(&dir, error.to_string()),
            _ => StorageError::files(&dir, &error).into(),
        })
    }

    fn find_in(dir: &Path) -> io::Result<Option<IncompleteState>> {
        let manifest_name = match fs::read(dir.join("CURRENT")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            name => String::from_utf8_lossy(&name?).trim_end().to_owned(),
        };
        let sizes = file_sizes(dir)?;
        if !sizes.contains_key(&manifest_name) {
            let shown = String::from_iter(manifest_name.chars().take(40));
            return Err(io::Error::other(format!(
                "the store is damaged: the file CURRENT must name a MANIFEST file in this folder, \
                 but contains {shown:?}; {WAY_OUT}"
            )));
        }
        let manifest = fs::read(dir.join(&manifest_name))?;
        let (lacking, usable_bytes) = match manifest::check(&manifest, &sizes) {
            Verdict::Complete => return Ok(None),
            Verdict::Lacks { file, usable_bytes } => (Some(file), usable_bytes),
            Verdict::Torn { usable_bytes } => (None, usable_bytes),
            Verdict::Damaged => {
                return Err(io::Error::other(format!(
                    "the store is damaged: {manifest_name} has an unreadable record; {WAY_OUT}"
                )));
            }
        };
        Ok(Some(IncompleteState {
            dir: dir.to_path_buf(),
            lacking,
            manifest_name,
            usable: usable_bytes.map(|len| manifest[..len].to_vec()),
        }))
    }

    /// Rolls the state back to the last point for which all files are present. First, `is_enough`
    /// inspects a read-only engine at that point. If it returns false, this call fails and changes
    /// nothing.
    pub(crate) fn roll_back(
        &self,
        is_enough: impl FnOnce(&Engine) -> Result<bool, StorageError>,
    ) -> Result<(), OpenError> {
        let lost = || self.refusal(WAY_OUT);
        let usable = self.usable.as_ref().ok_or_else(lost)?;
        let trial = self.dir.with_file_name("trial");
        let failed = |error| StorageError::files(&self.dir, &error);
        self.link_files(&trial, usable).map_err(failed)?;
        let is_enough = is_enough(&Engine::open_read_only(&trial, &Settings::default())?);
        remove_dir(&trial).map_err(failed)?;
        if !is_enough? {
            return Err(lost());
        }
        self.cut_manifest()
    }

    /// Whether all files are present, and only the manifest's last write is incomplete.
    pub(crate) fn is_torn(&self) -> bool {
        self.lacking.is_none()
    }

    /// Rolls the state back without inspecting the result.
    pub(crate) fn cut_manifest(&self) -> Result<(), OpenError> {
        let usable = self.usable.as_ref().ok_or_else(|| self.refusal(WAY_OUT))?;
        let failed = |error| StorageError::files(&self.dir, &error);
        let manifest = File::options()
            .write(true)
            .open(self.dir.join(&self.manifest_name));
        let manifest = manifest.map_err(failed)?;
        manifest.set_len(usable.len() as u64).map_err(failed)?;
        manifest.sync_all().map_err(failed)?;

        match &self.lacking {
            Some(file) => tracing::warn!(
                file,
                "a file of the store is incomplete, as in a copy of a running member; \
                 the store continues from an earlier flush and the raft log"
            ),
            None => tracing::warn!(
                file = self.manifest_name,
                "removed an incomplete write from the end of the store's manifest; \
                 the store continues from an earlier flush and the raft log"
            ),
        }
        Ok(())
    }

    pub(crate) fn refusal(&self, way_out: &str) -> OpenError {
        let finding = match &self.lacking {
            Some(file) => format!("the file {file} is missing or too short"),
            None => "a power loss has torn the store's last write".to_owned(),
        };
        let manifest = &self.manifest_name;
        refused(
            &self.dir,
            format!("{finding}, or {manifest} is damaged; {way_out}"),
        )
    }

    /// Links the state's files into the folder `to`, and writes `manifest` there in place of the
    /// original manifest.
    fn link_files(&self, to: &Path, manifest: &[u8]) -> io::Result<()> {
        remove_dir(to)?;
        create_dir_durably(to)?;
        let from = self.dir.canonicalize()?;
        for name in file_sizes(&from)?.keys() {
            match *name == self.manifest_name {
                true => fs::write(to.join(name), manifest)?,
                false => symlink(from.join(name), to.join(name))?,
            }
        }
        Ok(())
    }
}

fn file_sizes(dir: &Path) -> io::Result<HashMap<String, u64>> {
    let size = |entry: io::Result<fs::DirEntry>| {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        Ok((name, fs::metadata(entry.path())?.len()))
    };
    fs::read_dir(dir)?.map(size).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::storage::tests::open;
    use crate::state::storage::{Batch, Column, Lookup as _};

    /// Long enough that manifest edits cross block boundaries.
    const KEY: [u8; 5000] = [1; 5000];

    fn flush(engine: &Engine, value: u8) {
        let mut batch = Batch::new();
        for column in Column::ALL {
            batch.put(column, &KEY, &[value]);
        }
        engine.write(batch).unwrap();
        engine.flush().unwrap();
    }

    fn has(engine: &Engine, value: u8) -> bool {
        let has = |column| engine.get(column, &KEY).unwrap() == Some(vec![value]);
        Column::ALL.into_iter().all(has)
    }

    fn assert_damaged(dir: &Path) {
        let refusal = IncompleteState::find(dir).err().expect("it is refused");
        assert!(refusal.to_string().contains("has an unreadable record"));
    }

    fn shorten_newest(dir: &Path, extension: &str) {
        let names = file_sizes(dir).unwrap().into_keys();
        let newest = names.filter(|name| name.ends_with(extension)).max();
        let path = dir.join(newest.unwrap());
        let content = fs::read(&path).unwrap();
        fs::write(path, &content[..content.len() - 1]).unwrap();
    }

    #[test]
    fn a_short_file_rolls_all_columns_back_by_one_flush() {
        for extension in [".sst", ".blob"] {
            let root = tempfile::tempdir().unwrap();
            let dir = root.path().join("state");
            let engine = open(&dir);
            flush(&engine, 1);
            flush(&engine, 2);
            engine.rewrite_all();
            flush(&engine, 3);
            drop(engine);
            assert!(IncompleteState::find(&dir).unwrap().is_none());

            shorten_newest(&dir, extension);
            let before = file_sizes(&dir).unwrap();
            let state = IncompleteState::find(&dir).unwrap().unwrap();
            let refusal = state.roll_back(|_| Ok(false)).unwrap_err().to_string();
            assert!(refusal.contains(extension), "{refusal}");
            assert_eq!(file_sizes(&dir).unwrap(), before);
            state.roll_back(|earlier| Ok(has(earlier, 2))).unwrap();
            assert!(has(&open(&dir), 2));
        }
    }

    #[test]
    fn any_unwritten_sector_of_a_flush_is_torn_but_a_flipped_bit_is_not() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("state");
        let engine = open(&dir);
        flush(&engine, 1);
        let path = dir.join(fs::read_to_string(dir.join("CURRENT")).unwrap().trim_end());
        let synced = fs::read(&path).unwrap();
        flush(&engine, 2);
        drop(engine);
        let whole = fs::read(&path).unwrap();

        let mut flipped = whole.clone();
        flipped[synced.len() + 100] ^= 1;
        fs::write(&path, flipped).unwrap();
        assert_damaged(&dir);

        for sector in synced.len() / 512..whole.len() / 512 {
            let mut torn = whole.clone();
            torn[synced.len().max(sector * 512)..(sector + 1) * 512].fill(0);
            fs::write(&path, torn).unwrap();
            let state = IncompleteState::find(&dir).unwrap().unwrap();
            assert!(state.usable.unwrap() == synced, "sector {sector}");
        }

        assert!(Engine::open_read_only(&dir, &Settings::default()).is_err());
        let state = IncompleteState::find(&dir).unwrap().unwrap();
        state.roll_back(|earlier| Ok(has(earlier, 1))).unwrap();
        assert!(has(&open(&dir), 1));
    }

    /// RocksDB writes such a flush as two changes, and not as one atomic group.
    #[test]
    fn an_unwritten_sector_in_the_flush_of_one_column_is_torn() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("state");
        let engine = open(&dir);
        let path = dir.join(fs::read_to_string(dir.join("CURRENT")).unwrap().trim_end());
        flush(&engine, 1);
        let sector = fs::read(&path).unwrap().len().next_multiple_of(512) + 512;

        let mut batch = Batch::new();
        batch.put(Column::Log, &KEY, &[2]);
        engine.write(batch).unwrap();
        engine.flush().unwrap();
        drop(engine);

        let mut torn = fs::read(&path).unwrap();
        torn[sector..sector + 512].fill(0);
        fs::write(&path, torn).unwrap();

        let state = IncompleteState::find(&dir).unwrap().unwrap();
        state.roll_back(|earlier| Ok(has(earlier, 1))).unwrap();
        assert!(has(&open(&dir), 1));
    }

    #[test]
    fn zeros_before_a_later_flush_are_not_torn() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("state");
        let engine = open(&dir);
        let path = dir.join(fs::read_to_string(dir.join("CURRENT")).unwrap().trim_end());
        flush(&engine, 1);
        let sector = fs::read(&path).unwrap().len().next_multiple_of(512);
        flush(&engine, 2);
        flush(&engine, 3);
        drop(engine);

        let mut damaged = fs::read(&path).unwrap();
        damaged[sector..sector + 512].fill(0);
        fs::write(&path, damaged).unwrap();

        assert_damaged(&dir);
    }

    #[test]
    fn the_loss_of_a_file_from_an_earlier_run_is_refused() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("state");
        flush(&open(&dir), 1);
        drop(open(&dir));
        shorten_newest(&dir, ".sst");
        assert_eq!(IncompleteState::find(&dir).unwrap().unwrap().usable, None);
    }

    #[test]
    fn a_hold_keeps_compacted_files_until_it_is_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        flush(&engine, 1);
        let hold = engine.hold(HeldFiles::State).unwrap();
        let listed = file_sizes(dir.path()).unwrap();
        let are_present = || listed.keys().all(|name| dir.path().join(name).exists());
        flush(&engine, 2);
        engine.rewrite_all();
        assert!(are_present());
        drop(hold);
        assert!(!are_present());
    }
}
