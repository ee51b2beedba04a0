//! Finds the last change of each key in a file.

use super::file::{FileError, row_error};
use super::fingerprint::ByHash;
use super::schema;
use crate::bolt::{Entry, ReadAhead, Reader};
use crate::mvcc::{Change, Earlier, FoundChange};
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

/// An index that grows as the changes of a file are read in order. Keys are not in
/// it but their hashes; the file itself tells keys apart that have the same.
pub(super) struct Index<'r> {
    /// For earlier changes. Keys that are changed in turns have theirs in a row.
    file: ReadAhead<'r>,
    hasher: RandomState,
    last: ByHash<u64, Place>,
    /// Keys whose hash belongs to another key. There are none, most of the time.
    others: HashMap<Vec<u8>, Place>,
    /// The revision that is being read.
    main: i64,
    /// The offsets of its changes, each with the key's last put before the revision.
    of_main: Vec<(u64, Option<Place>)>,
    /// Buffers for the result of [`Index::add`].
    earlier: Vec<u8>,
    before: Vec<u8>,
}

/// The position of a change: its key, followed by its record.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    offset: u64,
    record_len: u32,
    is_tombstone: bool,
}

impl Place {
    /// `change` was parsed from `entry`.
    fn new(change: &Change<'_>, entry: &Entry<'_>) -> Place {
        Place {
            offset: entry.offset,
            record_len: u32::try_from(change.record.len()).expect("the format has 4 bytes for it"),
            is_tombstone: change.is_tombstone,
        }
    }

    fn key_len(self) -> usize {
        17 + usize::from(self.is_tombstone)
    }

    fn len(self) -> usize {
        self.key_len() + self.record_len as usize
    }

    fn bytes<'b>(self, file: &'b mut ReadAhead<'_>) -> Result<&'b [u8], FileError> {
        Ok(&file.read(self.offset, self.len())?[..self.len()])
    }

    /// Reads the change into `bytes`.
    fn read<'b>(
        self,
        file: &mut ReadAhead<'_>,
        bytes: &'b mut Vec<u8>,
    ) -> Result<Change<'b>, FileError> {
        bytes.clear();
        bytes.extend_from_slice(self.bytes(file)?);
        self.change(bytes)
    }

    fn change(self, bytes: &[u8]) -> Result<Change<'_>, FileError> {
        let (key, record) = bytes.split_at(self.key_len());
        Change::parse_again(key, record).map_err(|problem| row_error(schema::KEY, key, problem))
    }

    /// Reads the change anew. Cheap for places that follow one another.
    pub(super) fn find<'b>(
        self,
        file: &'b mut ReadAhead<'_>,
    ) -> Result<FoundChange<'b>, FileError> {
        let (key, record) = self.bytes(file)?.split_at(self.key_len());
        FoundChange::parse(key, record).map_err(|problem| row_error(schema::KEY, key, problem))
    }
}

impl<'r> Index<'r> {
    /// With room for so many keys; there may be more.
    pub(super) fn new(reader: &'r Reader, keys: usize) -> Index<'r> {
        Index {
            file: reader.read_ahead(),
            hasher: RandomState::new(),
            last: ByHash::with_capacity_and_hasher(keys, Default::default()),
            others: HashMap::new(),
            main: 0,
            of_main: Vec::new(),
            earlier: Vec::new(),
            before: Vec::new(),
        }
    }

    /// Adds the next change and returns what its key was before.
    pub(super) fn add(
        &mut self,
        found: &FoundChange<'_>,
        entry: &Entry<'_>,
    ) -> Result<Option<Earlier<'_>>, FileError> {
        let change = &found.change;
        if change.main != self.main {
            self.main = change.main;
            self.of_main.clear();
        }
        let place = Place::new(change, entry);
        let Some(earlier_place) = self.replace(found.user_key, place)? else {
            self.of_main.push((place.offset, None));
            return Ok(None);
        };
        let earlier = earlier_place.change(&self.earlier)?;
        let before = if earlier.main == self.main {
            // A command changes a key twice only through loopholes (TXN-23).
            let mut changes = self.of_main.iter();
            let of_main = changes.find(|(offset, _)| *offset == earlier_place.offset);
            of_main.and_then(|(_, before)| *before)
        } else {
            Some(earlier_place).filter(|place| !place.is_tombstone)
        };
        self.of_main.push((place.offset, before));
        let before = match before.filter(|_| earlier.main == self.main) {
            None => None,
            Some(before) => Some(before.read(&mut self.file, &mut self.before)?.record),
        };
        Ok(Some(Earlier {
            change: earlier,
            before,
        }))
    }

    /// Notes the place of a key's last change. Returns the one before, which
    /// `earlier` then holds.
    fn replace(&mut self, key: &[u8], place: Place) -> Result<Option<Place>, FileError> {
        let hash = self.hasher.hash_one(key);
        let Some(last) = self.last.get_mut(&hash) else {
            self.last.insert(hash, place);
            return Ok(None);
        };
        if last.read(&mut self.file, &mut self.earlier)?.user_key() == Some(key) {
            return Ok(Some(std::mem::replace(last, place)));
        }
        let earlier = self.others.insert(key.to_vec(), place);
        if let Some(earlier) = earlier {
            earlier.read(&mut self.file, &mut self.earlier)?;
        }
        Ok(earlier)
    }

    /// The last change of each key, in file order.
    pub(super) fn into_places(self) -> Vec<Place> {
        let mut places: Vec<Place> = self.last.into_values().collect();
        places.extend(self.others.into_values());
        places.sort_unstable_by_key(|place| place.offset);
        places
    }
}

/// Sorts changes by their user keys, which are all in memory meanwhile.
pub(super) fn sort_by_user_key(
    places: Vec<Place>,
    file: &mut ReadAhead<'_>,
) -> Result<Vec<Place>, FileError> {
    let keyed = |place: Place| Ok((place.find(file)?.user_key.into(), place));
    let mut keyed: Vec<(Box<[u8]>, Place)> = places
        .into_iter()
        .map(keyed)
        .collect::<Result<_, FileError>>()?;
    keyed.sort_unstable_by(|one, other| one.0.cmp(&other.0));
    Ok(keyed.into_iter().map(|(_, place)| place).collect())
}
