//! Finds the last change of each key in a file.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use rustc_hash::FxHashMap;

use super::file::{FileError, row_error};
use super::schema;
use crate::formats::bolt::{BoltReader, Entry, ReadAhead};
use crate::state::mvcc::{Change, Earlier, FoundChange};

/// Maps each key to its last change, while the file is read in order. To save memory it stores only
/// a hash of each key, and reads the key from the file to detect a collision.
pub(super) struct LastChanges<'r> {
    /// Reads each key's previous change from the file. Read-ahead helps, because clients often
    /// update their keys in the same order each time.
    file: ReadAhead<'r>,
    hasher: RandomState,
    by_hash: FxHashMap<u64, ChangeLocation>,
    /// The keys whose hash collides with that of a key in `by_hash`. Usually empty.
    collisions: HashMap<Vec<u8>, ChangeLocation>,
    /// The revision that is being read.
    main: i64,
    /// For each change in the revision being read: its file offset, and the last put of its key in
    /// an earlier revision.
    in_revision: Vec<(u64, Option<ChangeLocation>)>,
    /// Buffers for the two fields of the [`Earlier`] that [`LastChanges::add`] returns.
    earlier: Vec<u8>,
    before: Vec<u8>,
}

/// The location of a change in the file: its row key, followed by its record.
#[derive(Clone, Copy, Debug)]
pub(super) struct ChangeLocation {
    offset: u64,
    record_len: u32,
    is_tombstone: bool,
}

impl ChangeLocation {
    fn key_len(self) -> usize {
        17 + usize::from(self.is_tombstone)
    }

    fn bytes<'b>(self, file: &'b mut ReadAhead<'_>) -> Result<&'b [u8], FileError> {
        let len = self.key_len() + self.record_len as usize;
        Ok(&file.read(self.offset, len)?[..len])
    }

    /// Reads the change into `bytes`.
    fn read<'b>(
        self,
        file: &mut ReadAhead<'_>,
        bytes: &'b mut Vec<u8>,
    ) -> Result<Change<'b>, FileError> {
        self.bytes(file)?.clone_into(bytes);
        self.change(bytes)
    }

    fn change(self, bytes: &[u8]) -> Result<Change<'_>, FileError> {
        let (key, record) = bytes.split_at(self.key_len());
        Change::parse_again(key, record).map_err(|problem| row_error(schema::KEY, key, problem))
    }

    /// Reads and fully parses the change. This is fastest if changes are read in file order.
    pub(super) fn find<'b>(
        self,
        file: &'b mut ReadAhead<'_>,
    ) -> Result<FoundChange<'b>, FileError> {
        let (key, record) = self.bytes(file)?.split_at(self.key_len());
        FoundChange::parse(key, record).map_err(|problem| row_error(schema::KEY, key, problem))
    }
}

impl<'r> LastChanges<'r> {
    /// `keys` is the initial capacity.
    pub(super) fn new(reader: &'r BoltReader, keys: usize) -> LastChanges<'r> {
        LastChanges {
            file: reader.read_ahead(),
            hasher: RandomState::new(),
            by_hash: FxHashMap::with_capacity_and_hasher(keys, Default::default()),
            collisions: HashMap::new(),
            main: 0,
            in_revision: Vec::new(),
            earlier: Vec::new(),
            before: Vec::new(),
        }
    }

    /// Adds the next change, which was parsed from `entry`. Returns the key's previous change.
    pub(super) fn add(
        &mut self,
        found: &FoundChange<'_>,
        entry: &Entry<'_>,
    ) -> Result<Option<Earlier<'_>>, FileError> {
        let change = &found.change;
        if change.main != self.main {
            self.main = change.main;
            self.in_revision.clear();
        }
        let location = ChangeLocation {
            offset: entry.offset,
            record_len: u32::try_from(change.record.len()).expect("bbolt's lengths have 32 bits"),
            is_tombstone: change.is_tombstone,
        };
        let Some(previous) = self.replace(found.user_key, location)? else {
            self.in_revision.push((location.offset, None));
            return Ok(None);
        };
        let earlier = previous.change(&self.earlier)?;
        let before = if earlier.main == self.main {
            // This linear search is rare, because few transactions change a key twice (TXN-23).
            let mut changes = self.in_revision.iter();
            let found = changes.find(|(offset, _)| *offset == previous.offset);
            found.and_then(|(_, before)| *before)
        } else {
            Some(previous).filter(|location| !location.is_tombstone)
        };
        self.in_revision.push((location.offset, before));
        let before = match before.filter(|_| earlier.main == self.main) {
            None => None,
            Some(before) => Some(before.read(&mut self.file, &mut self.before)?.record),
        };
        Ok(Some(Earlier {
            change: earlier,
            before,
        }))
    }

    /// Records a key's latest change. Returns the location of the change that it replaces, and
    /// reads that older change into `self.earlier`.
    fn replace(
        &mut self,
        key: &[u8],
        location: ChangeLocation,
    ) -> Result<Option<ChangeLocation>, FileError> {
        let hash = self.hasher.hash_one(key);
        let Some(last) = self.by_hash.get_mut(&hash) else {
            self.by_hash.insert(hash, location);
            return Ok(None);
        };
        if last.read(&mut self.file, &mut self.earlier)?.user_key() == Some(key) {
            return Ok(Some(std::mem::replace(last, location)));
        }
        let earlier = self.collisions.insert(key.to_vec(), location);
        if let Some(earlier) = earlier {
            earlier.read(&mut self.file, &mut self.earlier)?;
        }
        Ok(earlier)
    }

    /// The last change of each key, in file order.
    pub(super) fn into_locations(self) -> Vec<ChangeLocation> {
        let mut locations: Vec<ChangeLocation> = self.by_hash.into_values().collect();
        locations.extend(self.collisions.into_values());
        locations.sort_unstable_by_key(|location| location.offset);
        locations
    }
}

/// Sorts changes by user key. This holds all keys in memory.
pub(super) fn sort_by_user_key(
    locations: Vec<ChangeLocation>,
    file: &mut ReadAhead<'_>,
) -> Result<Vec<ChangeLocation>, FileError> {
    let mut keyed: Vec<(Box<[u8]>, ChangeLocation)> = Vec::with_capacity(locations.len());
    for location in locations {
        keyed.push((location.find(file)?.user_key.into(), location));
    }
    keyed.sort_unstable_by(|one, other| one.0.cmp(&other.0));
    Ok(keyed.into_iter().map(|(_, location)| location).collect())
}
