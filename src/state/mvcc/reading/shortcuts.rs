//! Shortcuts for the walk from a key's last change back to an old revision.
//!
//! The walk takes one look-up for each change of the key, but it does not have to start at the last
//! change: any change after the target revision will do. Two searches in the log (the store's `Log`
//! column) look for a starting point closer to the target:
//!
//! ```text
//!  target                                              last change
//!    |--> scan              ?   ?  probes       ?         walk <--|
//! ```
//!
//! - The *scan* reads forward from the target. It quickly finds a key that changed often around
//!   that revision. All keys of one read share the same scan.
//! - The *probes* bisect the log. They find a key that was idle at the target and
//!   changed often later.
//!
//! Each search has a budget that grows with the length of the walk. If the searches do not help,
//! they slow the read by at most a small factor. A search that misses a change only costs time; the
//! result stays the same.

use std::collections::HashMap;

use crate::state::mvcc::range::KeyRange;
use crate::state::mvcc::revision::Revision;
use crate::state::mvcc::rows::log_row::LogRow;
use crate::state::storage::{Bounds, Column, Rows, Snapshot, StorageError, keys};

/// A walk starts scanning only after this many steps, because most keys have few versions.
const SCAN_FROM_STEP: usize = if cfg!(test) { 1 } else { 8 };

/// The scan reads this many rows per step of the walk. Reading them costs less than the step
/// itself.
const SCAN_ROWS_PER_STEP: usize = 4;

/// A walk starts probing only after this many steps, because a bisection takes about 20 seeks. The
/// bisection is repeated with longer probes each time the number of steps doubles.
const PROBE_FROM_STEP: usize = if cfg!(test) { 2 } else { 32 };

/// A probe's length in rows is the walk's number of steps divided by this constant. That makes a
/// bisection about as expensive as the walk so far.
const STEPS_PER_PROBE_ROW: usize = 2;

/// The memory limit for remembering scanned keys. It is enough for about 30,000 keys.
const MAX_SCANNED_BYTES: usize = if cfg!(test) { 8 << 10 } else { 4 << 20 };

/// The state of the scan and the probes during one read.
pub(super) struct Shortcuts<'a> {
    snapshot: &'a Snapshot,
    target: i64,
    range: KeyRange<'a>,
    /// The scan's iterator, opened by the first walk that needs it.
    scan: Option<Rows<'a>>,
    /// For each key in the range, the first change that the scan has seen.
    scanned: HashMap<Vec<u8>, Revision>,
    scanned_bytes: usize,
}

impl<'a> Shortcuts<'a> {
    pub(crate) fn new(snapshot: &'a Snapshot, target: i64, range: KeyRange<'a>) -> Self {
        Shortcuts {
            snapshot,
            target,
            range,
            scan: None,
            scanned: HashMap::new(),
            scanned_bytes: 0,
        }
    }

    /// Returns the change from which the walk for `key` should continue. `at` is the walk's current
    /// position, and `steps` is its length so far. The result is either `at` or an earlier change
    /// of the key that is still after the target revision.
    pub(super) fn skip(
        &mut self,
        key: &[u8],
        mut at: Revision,
        steps: usize,
    ) -> Result<Revision, StorageError> {
        if let Some(&first) = self.scanned.get(key) {
            return Ok(at.min(first));
        }
        if steps >= SCAN_FROM_STEP
            && let Some(found) = self.scan(key)?
        {
            return Ok(at.min(found));
        }
        if steps >= PROBE_FROM_STEP && steps.is_power_of_two() {
            let mut rows = self.snapshot.rows(Column::Log, Bounds::default());
            let mut low = self.target;
            while at.main - low > 1 {
                let middle = low.midpoint(at.main);
                rows.seek(&keys::log(middle, 0));
                match find(&mut rows, key, steps / STEPS_PER_PROBE_ROW, |_, _| ())? {
                    Some(found) if found < at => at = found,
                    _ => low = middle,
                }
            }
        }
        Ok(at)
    }

    /// Scans a few more rows for a change of `key`.
    fn scan(&mut self, key: &[u8]) -> Result<Option<Revision>, StorageError> {
        let rows = self.scan.get_or_insert_with(|| {
            let mut rows = self.snapshot.rows(Column::Log, Bounds::default());
            rows.seek(&keys::log(self.target + 1, 0));
            rows
        });
        find(rows, key, SCAN_ROWS_PER_STEP, |other, at| {
            // The read visits keys in ascending order, so only higher keys will be needed later.
            let is_needed = other > key && self.range.contains(other);
            let has_room = self.scanned_bytes < MAX_SCANNED_BYTES;
            if is_needed && has_room && !self.scanned.contains_key(other) {
                self.scanned_bytes += other.len() + size_of::<(Vec<u8>, Revision)>();
                self.scanned.insert(other.to_vec(), at);
            }
        })
    }
}

/// The first change of `key` in the next `max_rows` rows of the log. Changes of other
/// keys are passed to `on_other`.
fn find(
    rows: &mut Rows<'_>,
    key: &[u8],
    max_rows: usize,
    mut on_other: impl FnMut(&[u8], Revision),
) -> Result<Option<Revision>, StorageError> {
    for _ in 0..max_rows {
        let Some((row_key, row)) = rows.row()? else {
            break;
        };
        let at = Revision::from_log_key(row_key)?;
        let changed = LogRow::parse(at, row)?.fields.key;
        if changed == key {
            rows.step();
            return Ok(Some(at));
        }
        on_other(changed, at);
        rows.step();
    }
    Ok(None)
}
