//! An index of each entry's location on disk. It takes 32 bytes of memory per entry.

use std::collections::VecDeque;

/// A record's position. With `previous_crc` it can be verified without reading earlier records.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Location {
    pub(super) sequence: u64,
    pub(super) offset: u64,
    pub(super) frame_bytes: u32,
    pub(super) previous_crc: u32,
}

impl Location {
    pub(super) fn end(&self) -> u64 {
        self.offset + u64::from(self.frame_bytes)
    }
}

#[derive(Default)]
pub(super) struct Index {
    /// The index and term of the entry before the first one.
    base: (u64, u64),
    /// The term and location of each entry after `base`.
    entries: VecDeque<(u64, Location)>,
}

impl Index {
    pub(super) fn after(base: (u64, u64)) -> Index {
        Index {
            base,
            entries: VecDeque::new(),
        }
    }

    pub(super) fn base(&self) -> (u64, u64) {
        self.base
    }

    pub(super) fn last_index(&self) -> u64 {
        self.base.0 + self.entries.len() as u64
    }

    pub(super) fn term(&self, index: u64) -> Option<u64> {
        match index.checked_sub(self.base.0)? {
            0 => Some(self.base.1),
            distance => Some(self.entries.get(distance as usize - 1)?.0),
        }
    }

    pub(super) fn location(&self, index: u64) -> Option<Location> {
        let position = index.checked_sub(self.base.0 + 1)?;
        Some(self.entries.get(position as usize)?.1)
    }

    /// Adds an entry, replacing all entries with the same or a higher index.
    pub(super) fn insert(&mut self, (index, term): (u64, u64), location: Location) {
        let (first, last) = (self.base.0 + 1, self.last_index());
        assert!(
            (first..=last + 1).contains(&index),
            "entry {index} does not fit a log of entries {first} to {last}"
        );
        self.entries.truncate((index - first) as usize);
        self.entries.push_back((term, location));
    }

    /// Forgets the entries up to `index`, if that entry is in the log.
    pub(super) fn trim(&mut self, index: u64) {
        if let Some(term) = self.term(index) {
            self.entries.drain(..(index - self.base.0) as usize);
            self.base = (index, term);
        }
    }
}
