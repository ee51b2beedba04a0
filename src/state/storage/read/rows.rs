//! The iterator over one column.
//!
//! In `Current`, RocksDB gives up a move after a few dead rows. The iterator then finishes the move
//! with the help of the known gaps (`generation::gaps`), and adds the gap that it has crossed. So
//! only one read walks over a long run of tombstones.

use std::sync::atomic::Ordering;

use rocksdb::{DBRawIterator, ErrorKind, ReadOptions, ReadTier, Snapshot};

use crate::state::storage::cached::{is_cache_only, read_error};
use crate::state::storage::generation::Generation;
use crate::state::storage::generation::gaps::Edge;
use crate::state::storage::{Column, StorageError};

/// Skipping this many dead rows costs about as much as a jump. In tests, most reads jump.
const MAX_SKIPPED_ROWS: u64 = if cfg!(test) { 3 } else { 64 };

/// A snapshot that lacks more rows than this no longer keeps gaps from being joined. Otherwise a
/// long download would make every read follow an ever longer chain of gaps.
const MAX_LAG_ROWS: u64 = 16 << 10;

/// Only a list of this many rows counts towards a flush. A shorter one, as at the head of a queue,
/// meets few dead rows outside of gaps.
const LONG_LIST_ROWS: u64 = 200;

/// A list that fills no cache is long. Reading this much at once saves up to a third of its CPU time.
const LONG_LIST_READAHEAD_BYTES: usize = 128 << 10;

/// Key and value.
pub(crate) type Row<'a> = (&'a [u8], &'a [u8]);

/// An iterator over one column. It does not see writes made after its creation.
pub(crate) struct Rows<'a> {
    iterator: DBRawIterator<'a>,
    generation: &'a Generation,
    /// The outcome of the last move, if `iterator` gave it up.
    landing: Option<Landing<'a>>,
    jumps: Option<Jumps<'a>>,
}

/// An iterator that is at the row after a gap, or `None` past the end.
type Landing<'a> = Result<Option<DBRawIterator<'a>>, StorageError>;

struct Jumps<'a> {
    /// `None` until the first jump, if nothing is written meanwhile.
    snapshot: Option<HeldSnapshot<'a>>,
    /// The lowest key at which the last move could end.
    from: Vec<u8>,
    end: Edge,
    fills_cache: bool,
    read_rows: u64,
}

/// A jump opens more iterators, which must all see the same state.
enum HeldSnapshot<'a> {
    Borrowed(&'a Snapshot<'a>),
    Owned(Snapshot<'a>),
}

impl<'a> HeldSnapshot<'a> {
    fn get(&self) -> &Snapshot<'a> {
        match self {
            HeldSnapshot::Borrowed(snapshot) => snapshot,
            HeldSnapshot::Owned(snapshot) => snapshot,
        }
    }
}

impl<'a> Rows<'a> {
    /// An iterator that walks over all dead rows.
    pub(super) fn walking(
        generation: &'a Generation,
        column: Column,
        options: ReadOptions,
    ) -> Rows<'a> {
        let handle = generation.handle(column);
        Rows {
            iterator: generation.db.raw_iterator_cf_opt(handle, options),
            generation,
            landing: None,
            jumps: None,
        }
    }

    /// An iterator over `Current` that jumps over gaps.
    pub(super) fn jumping(
        generation: &'a Generation,
        snapshot: Option<&'a Snapshot<'a>>,
        end: Option<Vec<u8>>,
        fills_cache: bool,
    ) -> Rows<'a> {
        let latest = || HeldSnapshot::Owned(generation.db.snapshot());
        let snapshot = snapshot.map_or_else(latest, HeldSnapshot::Borrowed);
        Rows::jumping_in(generation, Some(snapshot), end, fills_cache)
    }

    /// Like [`Rows::jumping`], for the thread that writes `Current`, while it writes nothing. It
    /// usually needs no snapshot, which would take RocksDB's mutex.
    pub(crate) fn between_writes(generation: &'a Generation, end: Option<Vec<u8>>) -> Rows<'a> {
        Rows::jumping_in(generation, None, end, true)
    }

    fn jumping_in(
        generation: &'a Generation,
        snapshot: Option<HeldSnapshot<'a>>,
        end: Option<Vec<u8>>,
        fills_cache: bool,
    ) -> Rows<'a> {
        let jumps = Jumps {
            snapshot,
            from: Vec::new(),
            end: end.map_or(Edge::End, Edge::Key),
            fills_cache,
            read_rows: 0,
        };
        let mut options = jumps.options_until(&jumps.end);
        options.set_max_skippable_internal_keys(MAX_SKIPPED_ROWS);
        if !fills_cache {
            options.set_readahead_size(LONG_LIST_READAHEAD_BYTES);
        }

        let mut rows = Rows::walking(generation, Column::Current, options);
        rows.jumps = Some(jumps);
        rows
    }

    /// Moves to the first row whose key is `>= key`.
    pub(crate) fn seek(&mut self, key: &[u8]) {
        if let Some(jumps) = &mut self.jumps {
            key.clone_into(&mut jumps.from);
        }
        self.iterator.seek(key);
        self.finish_move();
    }

    /// Moves to the next row. Must not be called past the end.
    pub(crate) fn step(&mut self) {
        let Some(jumps) = &mut self.jumps else {
            return self.iterator.next();
        };
        let key = match &self.landing {
            None => self.iterator.key(),
            Some(Ok(Some(landed))) => landed.key(),
            Some(_) => None,
        };
        let Some(key) = key else { return };
        jumps.from.clear();
        jumps.from.extend_from_slice(key);
        jumps.from.push(0);
        jumps.read_rows += 1;
        match self.landing {
            None => self.iterator.next(),
            Some(_) => self.iterator.seek(&jumps.from),
        }
        self.finish_move();
    }

    /// The row the iterator is at; `None` past the end. The bytes stay valid until it moves.
    pub(crate) fn row(&self) -> Result<Option<Row<'_>>, StorageError> {
        match &self.landing {
            None => row_at(&self.iterator, self.generation),
            Some(Ok(landed)) => Ok(landed.as_ref().and_then(DBRawIterator::item)),
            Some(Err(error)) => Err(error.clone()),
        }
    }

    #[inline]
    fn finish_move(&mut self) {
        self.landing = None;
        if let Some(jumps) = &mut self.jumps
            && !self.iterator.valid()
            && let Err(error) = self.iterator.status()
            && has_skipped_too_many(&error)
        {
            self.landing = Some(jumps.jump(self.generation));
        }
    }
}

impl Drop for Rows<'_> {
    fn drop(&mut self) {
        if let Some(jumps) = &self.jumps
            && jumps.read_rows >= LONG_LIST_ROWS
        {
            let listed_rows = &self.generation.listed_rows;
            listed_rows.fetch_add(jumps.read_rows, Ordering::Relaxed);
        }
    }
}

impl<'a> Jumps<'a> {
    /// Searches the ranges between the known gaps for the next row.
    #[cold]
    fn jump(&mut self, generation: &'a Generation) -> Landing<'a> {
        let (db, gaps) = (&generation.db, &generation.gaps);
        let handle = generation.handle(Column::Current);
        let latest = || HeldSnapshot::Owned(db.snapshot());
        let snapshot = self.snapshot.get_or_insert_with(latest);
        let sequence = snapshot.get().sequence_number();
        let from = Edge::Key(self.from.clone());
        let mut at = from.clone();
        let (to, landed) = loop {
            let Some((Edge::Key(start), end)) = gaps.first_unknown(&at, &self.end, sequence) else {
                break (self.end.clone(), None);
            };
            let mut iterator = db.raw_iterator_cf_opt(handle, self.options_until(&end));
            iterator.seek(start);
            if let Some((key, _)) = row_at(&iterator, generation)? {
                break (Edge::Key(key.to_vec()), Some(iterator));
            }
            at = end;
        };
        let oldest = generation.oldest_snapshot();
        let oldest = oldest.max(sequence.saturating_sub(MAX_LAG_ROWS));
        gaps.add(&from, &to, sequence, oldest);
        Ok(landed)
    }

    fn options_until(&self, end: &Edge) -> ReadOptions {
        let mut options = read_options(self.snapshot.as_ref().map(HeldSnapshot::get));
        options.fill_cache(self.fills_cache);
        if let Edge::Key(end) = end {
            options.set_iterate_upper_bound(end.clone());
        }
        options
    }
}

/// A miss of the cache is `Incomplete` too, and only the text tells the two apart. If RocksDB changes
/// the text, a read among dead rows counts as a miss, and jumps once it may wait.
fn has_skipped_too_many(error: &rocksdb::Error) -> bool {
    error.kind() == ErrorKind::Incomplete
        && (!is_cache_only() || error.as_ref().contains("Too many internal keys skipped"))
}

pub(super) fn read_options(snapshot: Option<&Snapshot<'_>>) -> ReadOptions {
    let mut options = ReadOptions::default();
    if let Some(snapshot) = snapshot {
        options.set_snapshot(snapshot);
    }
    if is_cache_only() {
        options.set_read_tier(ReadTier::BlockCache);
    }
    options
}

fn row_at<'i>(
    iterator: &'i DBRawIterator<'_>,
    generation: &Generation,
) -> Result<Option<Row<'i>>, StorageError> {
    let row = iterator.item();
    if row.is_none() {
        iterator
            .status()
            .map_err(|error| generation.read_error(error))?;
    }
    Ok(row)
}

impl Generation {
    pub(super) fn read_error(&self, error: rocksdb::Error) -> StorageError {
        if error.kind() == ErrorKind::Incomplete {
            // A miss of the cache is frequent, and is no sign of damage.
            return read_error(error);
        }
        self.damage.note(read_error(error))
    }
}
