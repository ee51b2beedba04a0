//! Judges RocksDB's manifest, and compares it with the files that are present.
//!
//! The manifest is a log of edits that add and remove files. A *change* is one edit, or an atomic
//! group of edits. Cutting the manifest after any change gives a state that a crash could have left.
//!
//! RocksDB is no substitute for this module. At a header of zeros it silently continues with the
//! next block, and it takes the tail of an atomic group for a whole group. Its
//! `best_efforts_recovery` rolls each column back separately, and silently empties any column whose
//! files are missing.
//!
//! The format of an edit is described in RocksDB's `db/version_edit.h`.

use std::collections::{HashMap, HashSet};

use prost::encoding::decode_varint;

use super::manifest_records::{NoRecord, read_record};

/// The combined size of a blob file's header and footer.
const BLOB_FRAME_BYTES: u64 = 30 + 32;
/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

/// What follows the records that can be read from the manifest's beginning on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::state::storage) enum ManifestEnd {
    /// Nothing, or only the beginning of a record, as in a copy that was made during a write.
    /// RocksDB reads the same records as this module.
    Sound,
    /// The rest of a write that a power loss has torn.
    Torn,
    Damaged,
}

impl ManifestEnd {
    pub(in crate::state::storage) fn of(manifest: &[u8]) -> ManifestEnd {
        let mut offset = 0;
        let mut edit = Vec::new();
        let reason = loop {
            match read_record(manifest, offset, &mut edit) {
                Ok(end) => offset = end,
                Err(reason) => break reason,
            }
        };

        // A damaged length can point beyond the end of the file too.
        let later = later_edits(manifest, offset);
        if reason == NoRecord::EndOfFile && later.is_empty() {
            return ManifestEnd::Sound;
        }
        if has_unwritten_sector(manifest, offset) && !span_two_writes(&later) {
            return ManifestEnd::Torn;
        }
        ManifestEnd::Damaged
    }
}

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
    /// A record is unreadable although it was complete, or has an unknown field.
    Damaged,
}

/// Checks the manifest against `sizes`, which holds the length of each file in the directory.
pub(super) fn check(manifest: &[u8], sizes: &HashMap<String, u64>) -> Verdict {
    let mut files = LackingFiles::default();
    let (mut usable_bytes, mut lacking) = (None, None);
    let (mut offset, mut edit) = (0, Vec::new());
    while let Ok(end) = read_record(manifest, offset, &mut edit) {
        offset = end;
        let Some(place) = files.apply(EditReader(&edit), sizes) else {
            return Verdict::Damaged;
        };
        if place.ends_change() {
            lacking = files.lacking();
            if lacking.is_none() {
                usable_bytes = Some(end);
            }
        }
    }

    match (ManifestEnd::of(manifest), lacking) {
        (ManifestEnd::Damaged, _) => Verdict::Damaged,
        (_, Some(file)) => Verdict::Lacks { file, usable_bytes },
        (ManifestEnd::Torn, None) => Verdict::Torn { usable_bytes },
        (ManifestEnd::Sound, None) => Verdict::Complete,
    }
}

/// The length of the manifest up to the end of its last readable change.
pub(super) fn end_of_last_change(manifest: &[u8]) -> usize {
    let mut change_end = 0;
    let mut offset = 0;
    let mut edit = Vec::new();
    while let Ok(end) = read_record(manifest, offset, &mut edit) {
        offset = end;
        if EditPlace::of(&edit).is_some_and(EditPlace::ends_change) {
            change_end = end;
        }
    }
    change_end
}

/// Whether a sector has only zeros from `offset` on. A file's new length can reach the disk before
/// its new bytes. As in the raft log, any other unreadable record is damage.
fn has_unwritten_sector(manifest: &[u8], offset: usize) -> bool {
    let boundary = offset.next_multiple_of(SECTOR_BYTES).min(manifest.len());
    let partial = manifest[offset..boundary].chunks(SECTOR_BYTES);
    let mut sectors = partial.chain(manifest[boundary..].chunks(SECTOR_BYTES));
    sectors.any(|sector| sector.iter().all(|byte| *byte == 0))
}

/// The edits that can be found after the unreadable record at `offset`.
fn later_edits(manifest: &[u8], mut offset: usize) -> Vec<EditPlace> {
    let mut places = Vec::new();
    let mut edit = Vec::new();
    while offset < manifest.len() {
        match read_record(manifest, offset, &mut edit) {
            Ok(end) => {
                places.extend(EditPlace::of(&edit));
                offset = end;
            }
            // An unreadable record hides where the next one begins.
            Err(_) => offset += 1,
        }
    }
    places
}

/// Whether a new write begins among these edits. RocksDB syncs each write before it begins the next,
/// so an unreadable record before them was complete once. One write can contain several changes, but
/// gives them the same `next_file`.
fn span_two_writes(edits: &[EditPlace]) -> bool {
    edits
        .windows(2)
        .any(|pair| pair[0].ends_change() && pair[0].next_file != pair[1].next_file)
}

/// The fields that show to which change and which write an edit belongs.
#[derive(Clone, Copy, Default)]
struct EditPlace {
    /// The number that RocksDB would have given to its next file.
    next_file: u64,
    /// How many edits of the same atomic group follow.
    left_in_group: u64,
}

impl EditPlace {
    /// Returns `None` if the edit has an unknown field.
    fn of(edit: &[u8]) -> Option<EditPlace> {
        LackingFiles::default().apply(EditReader(edit), &HashMap::new())
    }

    /// Whether the manifest can safely be cut after this edit. A manifest begins with edits that list
    /// all existing files, and must not be cut among them. Those edits have no `next_file`.
    fn ends_change(self) -> bool {
        self.next_file > 0 && self.left_in_group == 0
    }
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
    while let Ok(end) = read_record(manifest, offset, &mut edit) {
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
    /// Applies an edit. Returns `None` if it has an unknown field.
    fn apply(
        &mut self,
        mut edit: EditReader<'_>,
        sizes: &HashMap<String, u64>,
    ) -> Option<EditPlace> {
        let mut place = EditPlace::default();
        while !edit.0.is_empty() {
            match edit.number()? {
                tag::NEXT_FILE => place.next_file = edit.number()?,
                tag::ATOMIC_GROUP => place.left_in_group = edit.number()?,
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
        Some(place)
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

#[cfg(test)]
mod tests {
    use super::super::manifest_records::masked_crc;
    use super::*;

    /// A manifest with one change for each of these values of `next_file`.
    fn changes(next_files: &[u8]) -> Vec<u8> {
        let mut manifest = Vec::new();
        for next_file in next_files {
            manifest.extend(record(tag::NEXT_FILE as u8, *next_file));
        }
        manifest
    }

    /// A record whose edit has one field.
    fn record(tag: u8, value: u8) -> Vec<u8> {
        let kind_and_edit = [1, tag, value];
        let mut record = masked_crc(&kind_and_edit).to_le_bytes().to_vec();
        record.extend(2_u16.to_le_bytes());
        record.extend(kind_and_edit);
        record
    }

    fn ending_with_zeros_before(next_files: &[u8]) -> ManifestEnd {
        let mut manifest = changes(&[5]);
        manifest.resize(SECTOR_BYTES, 0);
        manifest.extend(changes(next_files));
        ManifestEnd::of(&manifest)
    }

    #[test]
    fn a_write_with_several_changes_can_be_torn_but_not_the_write_before_it() {
        assert_eq!(ending_with_zeros_before(&[]), ManifestEnd::Torn);
        assert_eq!(ending_with_zeros_before(&[7, 7, 7]), ManifestEnd::Torn);
        assert_eq!(ending_with_zeros_before(&[7, 7, 9]), ManifestEnd::Damaged);
    }

    #[test]
    fn a_length_beyond_the_end_is_damage_if_records_follow() {
        let mut manifest = changes(&[5, 7, 9]);
        assert_eq!(
            ManifestEnd::of(&manifest[..manifest.len() - 1]),
            ManifestEnd::Sound
        );

        manifest[4] = 200;
        assert_eq!(ManifestEnd::of(&manifest), ManifestEnd::Damaged);
    }

    #[test]
    fn an_edit_with_an_unknown_field_is_damage() {
        const UNKNOWN_TAG: u8 = 99;
        let mut manifest = changes(&[5]);
        assert_eq!(check(&manifest, &HashMap::new()), Verdict::Complete);

        manifest.extend(record(UNKNOWN_TAG, 7));
        assert_eq!(check(&manifest, &HashMap::new()), Verdict::Damaged);
    }
}
