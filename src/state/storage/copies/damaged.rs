//! Reads what is left of a damaged store, without changing it.
//!
//! RocksDB opens a folder of links to the tables and blob files, with a copy of the manifest. A scan
//! steps over unreadable blocks, and reports the [`Hole`]s that they leave. Such a block also hides
//! the rows of all other tables in its range. So each hole is scanned again without the damaged
//! tables. A row that is found there may be outdated, unless a look-up in all tables confirms it.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::{fs, io};

use prost::encoding::encode_varint;
use rocksdb::{ColumnFamily, ColumnFamilyDescriptor, DB, LiveFile, Options};

use super::manifest::end_of_last_change;
use super::manifest_records::{BLOCK_BYTES, masked_crc, read_record};
use crate::state::storage::data_dir::remove_dir;
use crate::state::storage::options::{self, Memory};
use crate::state::storage::{Column, IncompleteState, Settings, StorageError, keys};

const MANIFEST: &str = "MANIFEST-000001";

/// A range in which rows may be missing. `end` is exclusive, and `None` means no end.
#[derive(Debug, Clone, Default)]
pub(crate) struct Hole {
    pub(crate) start: Vec<u8>,
    pub(crate) end: Option<Vec<u8>>,
}

impl Hole {
    pub(crate) fn overlaps(&self, start: &[u8], end: Option<&[u8]>) -> bool {
        self.ends_after(start) && end.is_none_or(|end| *self.start < *end)
    }

    fn ends_after(&self, key: &[u8]) -> bool {
        self.end.as_deref().is_none_or(|end| key < end)
    }
}

/// The store cannot tell whether it has the row.
pub(crate) struct Unreadable;

pub(crate) struct DamagedStore {
    db: DB,
    source: PathBuf,
    scratch: PathBuf,
    manifest: Vec<u8>,
    memory: Memory,
    tables: Vec<LiveFile>,
    /// The positions in `tables` of those in which a read has failed.
    damaged: RefCell<BTreeSet<usize>>,
    /// The last result of [`DamagedStore::sound_tables`].
    last_sound: RefCell<Option<Rc<DB>>>,
}

impl DamagedStore {
    /// Opens the RocksDB in `source`. `scratch` is a folder for the links.
    pub(crate) fn open(source: &Path, scratch: &Path) -> Result<DamagedStore, StorageError> {
        let manifest = read_manifest(source).map_err(|it| StorageError::files(source, &it))?;
        DamagedStore::open_with(source, scratch, manifest)
    }

    fn open_with(source: &Path, scratch: &Path, manifest: Vec<u8>) -> Result<Self, StorageError> {
        let (dir, memory) = (scratch.join("all"), Memory::new(&Settings::default()));
        link(source, &dir, &manifest, &[])?;
        let db = open_leniently(&dir, &memory)?;
        Ok(DamagedStore {
            tables: db.live_files()?,
            db,
            source: source.to_owned(),
            scratch: scratch.to_owned(),
            manifest,
            memory,
            damaged: RefCell::default(),
            last_sound: RefCell::default(),
        })
    }

    /// The store at the last flush that needs none of the files in which reads have failed. `None`
    /// if the manifest has no such flush, or if its files are gone or do not open.
    pub(crate) fn before_damage(self) -> Result<Option<DamagedStore>, StorageError> {
        let dir = self.scratch.join("earlier");
        let damaged = Column::ALL.map(|column| self.damaged_tables(column));
        link(&self.source, &dir, &self.manifest, &damaged.concat())?;
        match IncompleteState::find(&dir) {
            Ok(Some(state)) if state.roll_back(|_| Ok(true)).is_ok() => {}
            _ => return Ok(None),
        }
        drop((self.db, self.last_sound));
        let manifest = read_manifest(&dir).map_err(|it| StorageError::files(&dir, &it))?;
        DamagedStore::open_with(&self.source, &self.scratch, manifest).map(Some)
    }

    pub(crate) fn get(&self, column: Column, key: &[u8]) -> Result<Option<Vec<u8>>, Unreadable> {
        let covers = |table: &LiveFile| {
            let range = table.start_key.as_deref()..=table.end_key.as_deref();
            table.column_family_name == column.name() && range.contains(&Some(key))
        };
        match self.db.get_cf(handle(&self.db, column), key) {
            Ok(row) => return Ok(row),
            Err(error) => self.blame_named(&error),
        }
        // If a column has few tables, RocksDB also opens those that cannot contain the key.
        if !self.damaged_tables(column).into_iter().any(covers)
            && let Ok(others) = self.sound_tables(column)
            && let Ok(row) = others.get_cf(handle(&others, column), key)
        {
            return Ok(row);
        }
        // The error of a blob names no file. Its flush also wrote the table that refers to it.
        if column == Column::Values {
            self.blame(covers);
        }
        Err(Unreadable)
    }

    /// Visits the readable rows in any order, some of them twice. The visitor's last argument is
    /// false if a damaged table may have replaced or deleted the row.
    pub(crate) fn scan(
        &self,
        column: Column,
        mut visit: impl FnMut(&[u8], &[u8], bool) -> Result<(), StorageError>,
    ) -> Result<Vec<Hole>, StorageError> {
        let sound = |key: &[u8], row: &[u8]| visit(key, row, true);
        let mut holes = self.walk(&self.db, column, &Hole::default(), sound)?;
        let mut confirm = |key: &[u8], row: &[u8]| match self.get(column, key) {
            Ok(Some(row)) => visit(key, &row, true),
            Ok(None) => Ok(()),
            Err(Unreadable) => visit(key, row, false),
        };
        for hole in &mut holes {
            // Each round leaves out at least one more table.
            let mut left_out = 0;
            loop {
                let damaged = self.damaged_tables(column);
                if std::mem::replace(&mut left_out, damaged.len()) == damaged.len() {
                    break;
                }
                let others = self.sound_tables(column)?;
                if self.walk(&others, column, hole, &mut confirm)?.is_empty() {
                    narrow(hole, &damaged);
                    break;
                }
            }
        }
        Ok(holes)
    }

    /// Visits the rows in `range` that an iterator reaches, and returns the holes between them.
    fn walk(
        &self,
        db: &DB,
        column: Column,
        range: &Hole,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), StorageError>,
    ) -> Result<Vec<Hole>, StorageError> {
        let seek = |key: &[u8]| {
            let mut rows = db.raw_iterator_cf(handle(db, column));
            rows.seek(key);
            rows
        };
        let (mut holes, mut next) = (Vec::new(), Some(range.start.clone()));
        while let Some(mut start) = next.filter(|key| range.ends_after(key)) {
            let mut rows = seek(&start);
            while let Some((key, row)) = rows.item().filter(|(key, _)| range.ends_after(key)) {
                visit(key, row)?;
                start = keys::successor(key);
                rows.next();
            }
            let Err(error) = rows.status() else { break };
            self.blame_named(&error);
            next = first_readable_after(&start, |key| seek(key).status().is_ok());
            let end = next
                .as_ref()
                .and_then(|key| seek(key).key().map(<[u8]>::to_vec));
            holes.push(Hole { start, end });
        }
        Ok(holes)
    }

    /// The store without the column's damaged tables. Added edits in its manifest remove them.
    fn sound_tables(&self, column: Column) -> Result<Rc<DB>, StorageError> {
        const COLUMN_TAG: u64 = 200;
        const REMOVAL_TAG: u64 = 6;
        const WHOLE_RECORD: u8 = 1;
        let tables = self.damaged_tables(column);
        let dir = self
            .scratch
            .join(format!("{}-{}", column.name(), tables.len()));
        if let Some(db) = self
            .last_sound
            .borrow()
            .clone()
            .filter(|db| db.path() == dir)
        {
            return Ok(db);
        }
        // RocksDB lists the columns by their ids, and stele never drops one.
        let names = DB::list_cf(&Options::default(), self.db.path())?;
        let id = names.iter().take_while(|it| *it != column.name()).count() as u64;
        let mut manifest = self.manifest.clone();
        for table in tables {
            let digits = table.name.trim_matches(|it: char| !it.is_ascii_digit());
            let number = digits.parse().expect("a table is named after its number");
            let mut record = vec![WHOLE_RECORD];
            for field in [COLUMN_TAG, id, REMOVAL_TAG, table.level as u64, number] {
                encode_varint(field, &mut record);
            }
            // A record must not cross the end of a block.
            manifest.resize(manifest.len().next_multiple_of(BLOCK_BYTES), 0);
            manifest.extend(masked_crc(&record).to_le_bytes());
            manifest.extend((record.len() as u16 - 1).to_le_bytes());
            manifest.extend(record);
        }
        link(&self.source, &dir, &manifest, &[])?;
        let db = Rc::new(open_leniently(&dir, &self.memory)?);
        self.last_sound.replace(Some(db.clone()));
        Ok(db)
    }

    fn blame_named(&self, error: &rocksdb::Error) {
        self.blame(|table| error.as_ref().contains(&table.name));
    }

    fn blame(&self, is_damaged: impl Fn(&LiveFile) -> bool) {
        let found = (0..self.tables.len()).filter(|at| is_damaged(&self.tables[*at]));
        self.damaged.borrow_mut().extend(found);
    }

    fn damaged_tables(&self, column: Column) -> Vec<&LiveFile> {
        let mut tables = Vec::from_iter(self.damaged.borrow().iter().map(|at| &self.tables[*at]));
        tables.retain(|table| table.column_family_name == column.name());
        tables
    }
}

fn handle(db: &DB, column: Column) -> &ColumnFamily {
    db.cf_handle(column.name())
        .expect("every column was opened")
}

/// Limits a hole to the keys that the damaged tables can contain.
fn narrow(hole: &mut Hole, damaged: &[&LiveFile]) {
    let first = damaged.iter().map(|table| table.start_key.clone()).min();
    let last = damaged.iter().map(|table| table.end_key.clone()).max();
    hole.start = first.flatten().unwrap_or_default().max(hole.start.clone());
    let end = keys::successor(&last.flatten().unwrap_or_default());
    if hole.ends_after(&end) {
        hole.end = Some(end);
    }
}

/// Jumps over the damage at `start`, and then finds its end by a binary search, bit by bit.
fn first_readable_after(start: &[u8], is_readable: impl Fn(&[u8]) -> bool) -> Option<Vec<u8>> {
    /// Among keys with a longer common prefix, a hole can be wider than the damage.
    const KEY_BYTES: usize = 256;
    let mut lowest = farther_keys(start).find(|key| is_readable(key))?;
    let mut unreadable = [0; KEY_BYTES];
    for bit in 0..KEY_BYTES * 8 {
        let mut middle = unreadable;
        middle[bit / 8] |= 0x80 >> (bit % 8);
        if middle[..] < *lowest {
            match middle[..] > *start && is_readable(&middle) {
                true => lowest = middle.to_vec(),
                false => unreadable = middle,
            }
        }
    }
    Some(lowest)
}

/// Keys after `key`, at distances that double.
fn farther_keys(key: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    (0..=key.len()).rev().flat_map(move |len| {
        let byte = key.get(len).copied().unwrap_or(0);
        let larger = (0..8).filter_map(move |bit| byte.checked_add(1 << bit));
        larger.map(move |byte| [&key[..len], &[byte]].concat())
    })
}

/// A table that does not open fails only the reads that need it.
fn open_leniently(dir: &Path, memory: &Memory) -> Result<DB, StorageError> {
    let mut database = Options::default();
    database.set_paranoid_checks(false);
    database.set_skip_stats_update_on_db_open(true);
    options::limit_open_files(&mut database, memory.descriptors / 2);
    let mut columns = Vec::new();
    for column in Column::ALL {
        let options = options::column(column, memory)?;
        columns.push(ColumnFamilyDescriptor::new(column.name(), options));
    }
    Ok(DB::open_cf_descriptors_read_only(
        &database, dir, columns, false,
    )?)
}

/// Makes `dir` a store with this manifest and links to the files of `source`.
fn link(
    source: &Path,
    dir: &Path,
    manifest: &[u8],
    except: &[&LiveFile],
) -> Result<(), StorageError> {
    let fill = || {
        remove_dir(dir)?;
        fs::create_dir_all(dir)?;
        for entry in fs::read_dir(source.canonicalize()?)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            // An earlier flush may need a file that awaits its deletion.
            let name = name.trim_end_matches(".trash");
            let is_wanted = except.iter().all(|it| it.name.trim_matches('/') != name);
            let is_data = name.ends_with(".sst") || name.ends_with(".blob");
            if is_data && is_wanted && !dir.join(name).exists() {
                symlink(entry.path(), dir.join(name))?;
            }
        }
        fs::write(dir.join(MANIFEST), manifest)?;
        fs::write(dir.join("CURRENT"), format!("{MANIFEST}\n"))
    };
    fill().map_err(|error| StorageError::files(dir, &error))
}

/// The sound beginning of the manifest that `CURRENT` names, or else of the newest one.
fn read_manifest(dir: &Path) -> io::Result<Vec<u8>> {
    let current = fs::read(dir.join("CURRENT")).unwrap_or_default();
    let mut newest = None;
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if let Some(Ok(number)) = name.strip_prefix("MANIFEST-").map(str::parse::<u64>) {
            newest = newest.max(Some((
                name.as_bytes() == current.trim_ascii(),
                number,
                name,
            )));
        }
    }
    let (.., name) = newest.ok_or_else(|| io::Error::other("the file MANIFEST is missing"))?;
    let (mut manifest, mut offset) = (fs::read(dir.join(name))?, 0);
    while let Some(end) = mend_record(&mut manifest, offset) {
        offset = end;
    }
    // RocksDB refuses the edits of `sound_tables` after an incomplete atomic group.
    manifest.truncate(end_of_last_change(&manifest));
    Ok(manifest)
}

/// Returns the end of the record at `offset`. Its checksum reveals one flipped bit, which would
/// otherwise cost the whole store.
fn mend_record(manifest: &mut [u8], offset: usize) -> Option<usize> {
    let mut record = Vec::new();
    read_record(manifest, offset, &mut record).ok().or_else(|| {
        // The search is quadratic, and takes seconds for a record that fills a block.
        (offset * 8..manifest.len().min(offset + BLOCK_BYTES) * 8).find_map(|bit| {
            manifest[bit / 8] ^= 1 << (bit % 8);
            let end = read_record(manifest, offset, &mut record).ok();
            if end.is_none() {
                manifest[bit / 8] ^= 1 << (bit % 8);
            }
            end
        })
    })
}
