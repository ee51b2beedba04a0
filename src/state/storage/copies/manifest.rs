//! Compares RocksDB's manifest with the files that are present.
//!
//! The manifest is a log of edits that add and remove files. Cutting it after any edit, except
//! inside an atomic group of edits, gives a state that a crash could have left. RocksDB's own
//! `best_efforts_recovery` is no substitute for this module: it rolls each column back separately,
//! and silently empties any column whose files are missing.
//!
//! The formats are described in RocksDB's `db/log_format.h` and `db/version_edit.h`.

use std::collections::{HashMap, HashSet};

use prost::encoding::decode_varint;

pub(super) const BLOCK_BYTES: usize = 32 << 10;
/// A fragment's header: checksum (4 bytes), length (2) and kind (1).
const HEADER_BYTES: usize = 7;
/// The combined size of a blob file's header and footer.
const BLOB_FRAME_BYTES: u64 = 30 + 32;
/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Complete,
    /// `file` is missing or truncated. Cutting the manifest to `usable_bytes` gives a state whose
    /// files are all present.
    Lacks {
        file: String,
        usable_bytes: Option<usize>,
    },
    /// All files are present, but the manifest ends with a write that a power loss has torn.
    Torn {
        usable_bytes: Option<usize>,
    },
}

/// Checks the manifest against `sizes`, which holds the length of each file in the directory.
/// Returns `None` if the manifest contains an unknown field.
pub(super) fn check(manifest: &[u8], sizes: &HashMap<String, u64>) -> Option<Verdict> {
    let mut files = LackingFiles::default();
    let (mut usable_bytes, mut lacking) = (None, None);
    let (mut offset, mut edit) = (0, Vec::new());
    while let Some(end) = read_record(manifest, offset, &mut edit) {
        offset = end;
        if files.apply(EditReader(&edit), sizes)? {
            lacking = files.lacking();
            if lacking.is_none() {
                usable_bytes = Some(end);
            }
        }
    }

    if let Some(file) = lacking {
        return Some(Verdict::Lacks { file, usable_bytes });
    }
    if has_unwritten_sector(manifest, offset) && !has_later_write(manifest, offset) {
        return Some(Verdict::Torn { usable_bytes });
    }
    Some(Verdict::Complete)
}

/// Whether a sector has only zeros from `offset` on. A file's new length can reach the disk before
/// its new bytes. As in the raft log, any other unreadable record is damage.
fn has_unwritten_sector(manifest: &[u8], offset: usize) -> bool {
    let boundary = offset.next_multiple_of(SECTOR_BYTES).min(manifest.len());
    let partial = manifest[offset..boundary].chunks(SECTOR_BYTES);
    let mut sectors = partial.chain(manifest[boundary..].chunks(SECTOR_BYTES));
    sectors.any(|sector| sector.iter().all(|byte| *byte == 0))
}

/// Whether a change ends between `offset` and the manifest's last byte. RocksDB syncs each write before
/// it begins the next, so the record at `offset` was then complete, and was damaged afterwards.
fn has_later_write(manifest: &[u8], mut offset: usize) -> bool {
    let mut edit = Vec::new();
    while offset < manifest.len() {
        let Some(end) = read_record(manifest, offset, &mut edit) else {
            // An unreadable record hides where the next one begins.
            offset += 1;
            continue;
        };
        offset = end;

        let ends_change = LackingFiles::default().apply(EditReader(&edit), &HashMap::new());
        if ends_change == Some(true) && offset < manifest.len() {
            return true;
        }
    }
    false
}

/// A table or blob file that a state needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StateFile {
    /// Newer files have higher numbers.
    pub(crate) number: u64,
    pub(crate) bytes: u64,
    pub(in crate::state::storage) name: String,
    /// The CRC-32C of the whole file. Earlier releases did not record it.
    pub(in crate::state::storage) checksum: Option<u32>,
}

pub(in crate::state::storage) struct Listing {
    /// The oldest first.
    pub(in crate::state::storage) files: Vec<StateFile>,
    /// The highest number of any file that was ever added.
    pub(in crate::state::storage) last_number: u64,
    /// Whether every record of the manifest is readable.
    pub(in crate::state::storage) is_whole: bool,
}

/// The files of the manifest's last state. Returns `None` if it contains an unknown field.
pub(in crate::state::storage) fn list(manifest: &[u8]) -> Option<Listing> {
    // An empty directory lacks exactly the files that the state needs.
    let (mut needed, no_files) = (LackingFiles::default(), HashMap::new());
    let (mut offset, mut edit) = (0, Vec::new());
    while let Some(end) = read_record(manifest, offset, &mut edit) {
        offset = end;
        needed.apply(EditReader(&edit), &no_files)?;
    }
    let oldest_blob = needed.oldest_blobs.values().min().unwrap_or(&u64::MAX);
    let blobs = needed
        .lacking_blobs
        .keys()
        .filter(|blob| *blob >= oldest_blob);
    let blobs = blobs.map(|&number| (number, blob_name(number)));
    let tables = needed
        .lacking_tables
        .iter()
        .map(|&number| (number, table_name(number)));
    let file = |(number, name)| {
        let (bytes, checksum) = needed.added[&number];
        StateFile {
            number,
            bytes,
            name,
            checksum,
        }
    };
    let mut files: Vec<_> = tables.chain(blobs).map(file).collect();
    files.sort_unstable_by_key(|file| file.number);
    Some(Listing {
        files,
        last_number: needed.added.into_keys().max().unwrap_or(0),
        is_whole: offset == manifest.len(),
    })
}

/// Reassembles the record at `offset`. Returns its end offset, or `None` if the record is torn.
pub(super) fn read_record(
    manifest: &[u8],
    mut offset: usize,
    record: &mut Vec<u8>,
) -> Option<usize> {
    const FULL: u8 = 1;
    const LAST: u8 = 4;
    record.clear();
    loop {
        if BLOCK_BYTES - offset % BLOCK_BYTES < HEADER_BYTES {
            offset = offset.next_multiple_of(BLOCK_BYTES);
        }
        let (kind, fragment) = read_fragment(manifest.get(offset..)?)?;
        record.extend_from_slice(fragment);
        offset += HEADER_BYTES + fragment.len();
        if matches!(kind, FULL | LAST) {
            return Some(offset);
        }
    }
}

/// The kind and the content of the fragment with which `bytes` begin, unless it is unreadable.
fn read_fragment(bytes: &[u8]) -> Option<(u8, &[u8])> {
    let (checksum, rest) = bytes.split_first_chunk()?;
    let (len, rest) = rest.split_first_chunk()?;
    let checked = rest.get(..=usize::from(u16::from_le_bytes(*len)))?;
    if masked_crc(checked) != u32::from_le_bytes(*checksum) {
        return None;
    }
    let (kind, fragment) = checked.split_first()?;
    Some((*kind, fragment))
}

/// Whether damage has given a fragment the kind of a recycled log. RocksDB's reader never gets past
/// such a header. After any other unreadable fragment, it continues with the next block.
pub(in crate::state::storage) fn has_recycled_kind(manifest: &[u8]) -> bool {
    const RECYCLED_KINDS: [u8; 6] = [5, 6, 7, 8, 11, 131];
    manifest.chunks(BLOCK_BYTES).any(|mut rest| {
        while let Some((_, fragment)) = read_fragment(rest) {
            rest = &rest[HEADER_BYTES + fragment.len()..];
        }
        let kind = rest.get(HEADER_BYTES - 1);
        kind.is_some_and(|kind| RECYCLED_KINDS.contains(kind))
    })
}

/// The checksum of a fragment's kind and content.
pub(super) fn masked_crc(bytes: &[u8]) -> u32 {
    const MASK: u32 = 0xa282_ead8;
    crc32c::crc32c(bytes).rotate_right(15).wrapping_add(MASK)
}

/// Tracks a state's missing or truncated files by file number.
#[derive(Default)]
struct LackingFiles {
    lacking_tables: HashSet<u64>,
    /// Maps a blob file to the number of its values that are still in use.
    lacking_blobs: HashMap<u64, u64>,
    /// Maps a table file to the oldest blob file that it refers to.
    oldest_blobs: HashMap<u64, u64>,
    /// The size and the checksum of every file that was ever added.
    added: HashMap<u64, (u64, Option<u32>)>,
}

impl LackingFiles {
    /// Applies an edit, and returns whether the manifest can safely be cut after it.
    fn apply(&mut self, mut edit: EditReader<'_>, sizes: &HashMap<String, u64>) -> Option<bool> {
        // A manifest begins with edits that list all existing files, and must not be cut among
        // them. Those edits have no `NEXT_FILE` field.
        let (mut is_change, mut left_in_group) = (false, 0);
        while !edit.0.is_empty() {
            match edit.number()? {
                tag::NEXT_FILE => is_change = edit.number()? > 0,
                tag::ATOMIC_GROUP => left_in_group = edit.number()?,
                tag::TABLE_ADDED => self.add_table(&mut edit, sizes)?,
                tag::TABLE_REMOVED => {
                    let [_level, number] = edit.numbers()?;
                    self.lacking_tables.remove(&number);
                    self.oldest_blobs.remove(&number);
                }
                tag::BLOB_ADDED => {
                    let [number, values, bytes] = edit.numbers()?;
                    let (_method, checksum) = (edit.bytes()?, edit.bytes()?);
                    self.added.insert(number, (bytes, crc32c_of(checksum)));
                    edit.extensions(0)?;
                    if sizes.get(&blob_name(number)) < Some(&(bytes + BLOB_FRAME_BYTES)) {
                        self.lacking_blobs.insert(number, values);
                    }
                }
                tag::BLOB_GARBAGE => {
                    let [number, garbage, _bytes] = edit.numbers()?;
                    edit.extensions(0)?;
                    if let Some(values) = self.lacking_blobs.remove(&number)
                        && values > garbage
                    {
                        self.lacking_blobs.insert(number, values - garbage);
                    }
                }
                other if tag::NUMBERS.contains(&other) => _ = edit.number()?,
                other if tag::NAMES.contains(&other) || other & tag::OPTIONAL != 0 => {
                    edit.bytes()?;
                }
                _ => return None,
            }
        }
        Some(is_change && left_in_group == 0)
    }

    fn add_table(&mut self, edit: &mut EditReader<'_>, sizes: &HashMap<String, u64>) -> Option<()> {
        const END: u64 = 1;
        const OLDEST_BLOB: u64 = 4;
        const CHECKSUM: u64 = 7;
        let [_level, number, bytes] = edit.numbers()?;
        let _key_range = (edit.bytes()?, edit.bytes()?);
        let _sequence_range = edit.numbers::<2>()?;
        let extensions = edit.extensions(END)?;
        let checksum = extensions.get(&CHECKSUM).copied().and_then(crc32c_of);
        self.added.insert(number, (bytes, checksum));
        if let Some(blob) = extensions.get(&OLDEST_BLOB) {
            self.oldest_blobs.insert(number, EditReader(blob).number()?);
        }
        if sizes.get(&table_name(number)) < Some(&bytes) {
            self.lacking_tables.insert(number);
        }
        Some(())
    }

    /// The name of a missing or truncated file that the state needs.
    fn lacking(&self) -> Option<String> {
        if let Some(table) = self.lacking_tables.iter().next() {
            return Some(table_name(*table));
        }
        let blob = self.lacking_blobs.keys().max()?;
        // A blob file is not needed if it is older than all blob files that tables refer to.
        // RocksDB deletes such a file without recording that in the manifest.
        let is_needed = self.oldest_blobs.values().any(|oldest| oldest <= blob);
        is_needed.then(|| blob_name(*blob))
    }
}

fn crc32c_of(field: &[u8]) -> Option<u32> {
    field.try_into().ok().map(u32::from_be_bytes)
}

fn table_name(number: u64) -> String {
    format!("{number:06}.sst")
}

fn blob_name(number: u64) -> String {
    format!("{number:06}.blob")
}

mod tag {
    pub(super) const NEXT_FILE: u64 = 3;
    pub(super) const TABLE_REMOVED: u64 = 6;
    pub(super) const TABLE_ADDED: u64 = 103;
    pub(super) const ATOMIC_GROUP: u64 = 300;
    pub(super) const BLOB_ADDED: u64 = 400;
    pub(super) const BLOB_GARBAGE: u64 = 401;
    /// Tags of fields that hold one number: a log number, a sequence number or a column id.
    pub(super) const NUMBERS: [u64; 6] = [2, 4, 9, 10, 200, 203];
    /// Tags of fields that hold the name of a comparator or a column.
    pub(super) const NAMES: [u64; 2] = [1, 201];
    /// A tag with this bit marks a length-prefixed field that a reader may skip.
    pub(super) const OPTIONAL: u64 = 1 << 13;
}

/// The unread rest of an edit.
struct EditReader<'e>(&'e [u8]);

impl<'e> EditReader<'e> {
    fn number(&mut self) -> Option<u64> {
        decode_varint(&mut self.0).ok()
    }

    fn numbers<const N: usize>(&mut self) -> Option<[u64; N]> {
        let mut numbers = [0; N];
        for number in &mut numbers {
            *number = self.number()?;
        }
        Some(numbers)
    }

    fn bytes(&mut self) -> Option<&'e [u8]> {
        let len = usize::try_from(self.number()?).ok()?;
        self.0.split_off(..len)
    }

    /// Reads the tagged fields that follow a file's description, until a tag equals `end`.
    fn extensions(&mut self, end: u64) -> Option<HashMap<u64, &'e [u8]>> {
        let mut fields = HashMap::new();
        loop {
            match self.number()? {
                tag if tag == end => return Some(fields),
                tag => fields.insert(tag, self.bytes()?),
            };
        }
    }
}
