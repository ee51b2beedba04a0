//! Chooses small blob files, which a [`Collection`](crate::state::storage::Collection) then empties.
//!
//! Their values pass through the memtable uncompressed. So a file counts by that size. Otherwise
//! values that compress well would fill as many small files again, and be moved without end.

use std::collections::BTreeSet;

use super::{FIXED_FILES, SMALL_BYTES, are_too_many, max_merged_bytes, without_large_ends};
use crate::state::storage::generation::blob_files::BlobFile;
use crate::state::storage::{DiskBudget, DiskUse, Engine, Generation, StorageError};

/// Measuring this many files takes some tens of milliseconds.
const MAX_FILES: usize = 1024;

/// A flush takes at least this many small files' worth of values.
const SMALL_FILES_PER_MEMTABLE: u64 = 4;

/// Returns no files if the rule holds, if the store is damaged, or if the disk has no room.
/// `table_bytes` is what a collection needs besides the values.
pub(in crate::state::storage) fn choose(
    engine: &Engine,
    generation: &Generation,
    budget: &DiskBudget,
    table_bytes: u64,
) -> Result<Vec<BlobFile>, StorageError> {
    let blobs = generation.blobs();
    if !are_too_many(blobs.files, blobs.bytes) {
        return Ok(Vec::new());
    }

    let mut room_bytes = max_merged_bytes(budget);
    if room_bytes + table_bytes >= budget.room_for(DiskUse::Rewrite) || engine.damage().is_some() {
        return Ok(Vec::new());
    }

    // An idle member must not read the same files again and again.
    let mut measured = generation.measured_blobs.lock();
    let totals = (blobs.files, blobs.bytes);
    if measured.totals == totals && room_bytes < measured.needed_bytes {
        return Ok(Vec::new());
    }

    let memtable_bytes = engine.memory.settings.memtable_limit_bytes() as u64;
    let small_bytes = SMALL_BYTES.min(memtable_bytes / SMALL_FILES_PER_MEMTABLE);
    let mut small = find_small(generation, small_bytes, &mut measured.large)?;
    small.sort_by_key(|small| small.value_bytes);

    measured.totals = totals;
    measured.needed_bytes = if small.len() as u64 > FIXED_FILES {
        small[0].value_bytes + small[1].value_bytes
    } else {
        u64::MAX
    };
    if room_bytes < measured.needed_bytes {
        return Ok(Vec::new());
    }

    let mut fitting = 0;
    while let Some(next) = small.get(fitting)
        && next.value_bytes <= room_bytes
    {
        room_bytes -= next.value_bytes;
        fitting += 1;
    }

    let chosen = without_large_ends(&small[..fitting], |small| small.value_bytes);
    Ok(chosen.iter().map(|small| small.file).collect())
}

struct SmallBlobFile {
    file: BlobFile,
    value_bytes: u64,
}

/// Measures the files that may be small, and keeps the numbers of those that are not in `large`.
fn find_small(
    generation: &Generation,
    small_bytes: u64,
    large: &mut BTreeSet<u64>,
) -> Result<Vec<SmallBlobFile>, StorageError> {
    let mut files = generation.blob_files()?;
    let numbers = BTreeSet::from_iter(files.iter().map(|file| file.number));
    large.retain(|number| numbers.contains(number));
    files.retain(|file| file.bytes < small_bytes && !large.contains(&file.number));
    // Files of a similar size stay in their order, so that their keys are in few tables.
    files.sort_by_key(|file| file.bytes.checked_ilog2());

    let mut small = Vec::new();
    for file in files {
        if small.len() == MAX_FILES {
            break;
        }
        let Some(contents) = generation.read_blob_file(&file)? else {
            continue;
        };
        let value_bytes = contents.value_bytes;
        if value_bytes < small_bytes {
            small.push(SmallBlobFile { file, value_bytes });
        } else {
            large.insert(file.number);
        }
    }
    Ok(small)
}
