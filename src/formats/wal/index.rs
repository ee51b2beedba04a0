//! An index of each entry's location on disk. It takes 32 bytes of memory per entry.

use std::collections::VecDeque;

use crate::state::log_id::LogId;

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
    /// The entry before the first one.
    base: LogId,
    /// The entries after `base`.
    entries: VecDeque<Indexed>,
}

struct Indexed {
    term: u64,
    location: Location,
}

impl Index {
    pub(super) fn after(base: LogId) -> Index {
        Index {
            base,
            entries: VecDeque::new(),
        }
    }

    pub(super) fn base(&self) -> LogId {
        self.base
    }

    pub(super) fn last_index(&self) -> u64 {
        self.base.index + self.entries.len() as u64
    }

    pub(super) fn term(&self, index: u64) -> Option<u64> {
        match index.checked_sub(self.base.index)? {
            0 => Some(self.base.term),
            distance => Some(self.entries.get(distance as usize - 1)?.term),
        }
    }

    pub(super) fn location(&self, index: u64) -> Option<Location> {
        let position = index.checked_sub(self.base.index + 1)?;
        Some(self.entries.get(position as usize)?.location)
    }

    /// Adds an entry, replacing all entries with the same or a higher index.
    pub(super) fn insert(&mut self, LogId { index, term }: LogId, location: Location) {
        let (first, last) = (self.base.index + 1, self.last_index());
        assert!(
            (first..=last + 1).contains(&index),
            "entry {index} does not fit a log of entries {first} to {last}"
        );
        self.entries.truncate((index - first) as usize);
        self.entries.push_back(Indexed { term, location });
    }

    /// Forgets the entries up to `index`, if that entry is in the log.
    pub(super) fn trim(&mut self, index: u64) {
        if let Some(term) = self.term(index) {
            self.entries.drain(..(index - self.base.index) as usize);
            self.base = LogId { index, term };
        }
    }
}
