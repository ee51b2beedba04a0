//! Converts the log of data formats 1 and 2, which the crate raft-engine 0.4 wrote.
//!
//! The new log appears atomically, and the old files are deleted after that. So the next
//! start repeats or finishes an interrupted conversion.
//!
//! `<number>.raftlog` files received all writes. `<number>.rewrite` files received the live records
//! of old files before the old files were deleted. After its header, a file is a sequence of
//! batches:
//!
//! | bytes | content |
//! |---|---|
//! | 7 | length of the batch, big-endian |
//! | 1 | compression, always 0 |
//! | 8 | offset of the items in the batch, big-endian |
//! | any | entries and their CRC32, if there are entries |
//! | any | the number of items, then the items |
//! | 4 | CRC32 of the items XOR the file's number, little-endian |
//!
//! A recycled file ends in stale batches, whose checksums were made with the file's former number.

use std::collections::BTreeMap;

use bytes::{Buf as _, Bytes};
use protobuf::Message;
use raft::eraftpb::{ConfState, SnapshotMetadata};

use crate::formats::wal::{Directory, Entry, HardState, Metadata, Wal, WalError, WalSettings};
use crate::state::log_id::LogId;

const APPENDED: &str = ".raftlog";
const REWRITTEN: &str = ".rewrite";
const RESERVED: &str = ".raftlog.reserved";

/// The file header holds a magic string, a version and an alignment. It is not validated, because
/// the batches have checksums.
const FILE_HEADER_BYTES: usize = 69;
const BATCH_HEADER_BYTES: usize = 16;

/// The files that raft-engine left in a log's directory. Usually there are none.
pub(crate) struct OldFiles<'a> {
    dir: &'a dyn Directory,
    /// The file names, sorted.
    names: Vec<String>,
}

impl<'a> OldFiles<'a> {
    pub(crate) fn find(dir: &'a dyn Directory) -> Result<OldFiles<'a>, WalError> {
        let is_log = |name: &String| {
            [APPENDED, REWRITTEN, RESERVED]
                .iter()
                .any(|suffix| number(name, suffix).is_some())
        };
        let mut names = dir.list().map_err(WalError::io("list", dir.path()))?;
        let has_log = names.iter().any(is_log);
        names.retain(|name| is_log(name) || (has_log && name == "LOCK"));
        names.sort_unstable();
        Ok(OldFiles { dir, names })
    }

    /// Rewrites the log in the current format. Returns `None` if the old log is empty.
    pub(crate) fn convert(
        &self,
        settings: &WalSettings,
        metadata: Metadata,
        applied: u64,
    ) -> Result<Option<Wal>, WalError> {
        let mut old = OldLog::default();
        self.replay(REWRITTEN, &mut old)?;
        self.replay(APPENDED, &mut old)?;
        let Some(owner) = old.owner else {
            return match old.entries.is_empty() {
                true => Ok(None),
                false => Err(self.missing(applied + 1)),
            };
        };
        let member_id = metadata.member_id;
        if owner != member_id {
            return Err(WalError::OtherMember { owner, member_id });
        }
        if old.base.index > applied {
            return Err(self.missing(applied + 1));
        }
        let last = old.entries.last_key_value().map_or(0, |(index, _)| *index);
        let indexes = old.base.index + 1..=last.max(old.hard_state.commit);
        let take = |index| {
            old.entries
                .remove(&index)
                .ok_or_else(|| self.missing(index))
        };
        let entries: Vec<_> = indexes.map(take).collect::<Result<_, _>>()?;
        let log = Wal::create(settings, metadata, old.base, &old.hard_state, &entries)?;
        tracing::info!(
            entries = entries.len(),
            "converted the raft log to etcd's format"
        );
        Ok(Some(log))
    }

    pub(crate) fn remove(self) -> Result<(), WalError> {
        // Remove `LOCK` first, because `find` ignores it once the log files are gone.
        self.names.iter().rev().try_for_each(|name| {
            let removed = self.dir.remove(name);
            removed.map_err(WalError::io("purge", self.dir.path().join(name)))
        })
    }

    fn missing(&self, index: u64) -> WalError {
        let dir = self.dir.path().to_owned();
        WalError::MissingEntry { dir, index }
    }

    fn replay(&self, suffix: &str, log: &mut OldLog) -> Result<(), WalError> {
        let names = self.names.iter();
        let files: Vec<_> = names
            .filter_map(|name| Some((number(name, suffix)?, name)))
            .collect();
        // Skip files before a gap in the numbering. An interrupted purge left them behind.
        let files = files
            .chunk_by(|a, b| a.0 + 1 == b.0)
            .next_back()
            .unwrap_or_default();
        for (position, &(number, name)) in files.iter().enumerate() {
            let path = self.dir.path().join(name);
            let content = self
                .dir
                .open(name)
                .and_then(|file| file.read(0, file.size()? as usize));
            let content = Bytes::from(content.map_err(WalError::io("read", &path))?);
            let mut rest = content.slice(FILE_HEADER_BYTES.min(content.len())..);
            while let Some((items, length)) = read_batch(&rest, number) {
                log.apply(items);
                rest.advance(length);
            }

            let offset = (content.len() - rest.len()) as u64;
            let Some(last_used) = rest.iter().rposition(|byte| *byte != 0) else {
                continue;
            };
            // Appended batches were synced one by one, so a crash can tear only the last one. A
            // valid batch after an unreadable batch therefore proves damage. Search at every
            // offset, because a length field may be damaged.
            let has_later_batch = suffix == APPENDED
                && (1..last_used).any(|start| file_number(&rest[start..]) == Some(number));
            if has_later_batch || position + 1 < files.len() {
                let problem = "unreadable batch before later writes";
                return Err(WalError::Damaged {
                    path,
                    offset,
                    problem,
                });
            }
            tracing::warn!(
                file = %path.display(),
                offset,
                "ignored an incomplete write or recycled space at the end of the raft log"
            );
        }
        Ok(())
    }
}

fn number(name: &str, suffix: &str) -> Option<u32> {
    name.strip_suffix(suffix)?.parse().ok()
}

/// An operation in a batch.
enum BatchItem {
    Entry(Entry),
    Clear,
    /// Drops the entries before this index.
    Compact(u64),
    HardState(HardState),
    Owner(u64),
    Base(LogId),
    /// The batch is one of several that copy all rewritten entries to a new file.
    PartialCopy,
}

#[derive(Default)]
struct OldLog {
    owner: Option<u64>,
    hard_state: HardState,
    base: LogId,
    entries: BTreeMap<u64, Entry>,
}

impl OldLog {
    fn apply(&mut self, items: Vec<BatchItem>) {
        // An entry normally replaces all entries from its index on. An entry that raft-engine
        // copied to a new file must replace only itself, because a crash may have stopped the
        // copying before it reached the later entries.
        let is_copy = items
            .iter()
            .any(|item| matches!(item, BatchItem::PartialCopy));
        for item in items {
            match item {
                BatchItem::Entry(entry) => {
                    if !is_copy && self.entries.range(entry.index..).next().is_some() {
                        self.entries.split_off(&entry.index);
                    }
                    self.entries.insert(entry.index, entry);
                }
                BatchItem::Clear => *self = OldLog::default(),
                BatchItem::Compact(index) => self.entries = self.entries.split_off(&index),
                BatchItem::HardState(hard_state) => self.hard_state = hard_state,
                BatchItem::Owner(owner) => self.owner = Some(owner),
                BatchItem::Base(base) => self.base = base,
                BatchItem::PartialCopy => {}
            }
        }
    }
}

/// Returns the offset of a batch's items and the batch's length, if `bytes` starts with a plausible
/// header of a batch under 4 GB.
fn batch_header(bytes: &[u8]) -> Option<(usize, usize)> {
    let [0, 0, 0, a, b, c, d, 0, 0, 0, 0, 0, e, f, g, h, ..] = *bytes else {
        return None;
    };
    let length = u32::from_be_bytes([a, b, c, d]) as usize;
    let items = u32::from_be_bytes([e, f, g, h]) as usize;
    ((BATCH_HEADER_BYTES..length).contains(&items) && length <= bytes.len())
        .then_some((items, length))
}

/// Recovers the file number from a batch's checksum. A damaged batch yields an arbitrary number.
fn file_number(bytes: &[u8]) -> Option<u32> {
    let (items, length) = batch_header(bytes)?;
    checksum_difference(&bytes[items..length])
}

fn checksum_difference(block: &[u8]) -> Option<u32> {
    let (content, checksum) = block.split_last_chunk()?;
    Some(crc32fast::hash(content) ^ u32::from_le_bytes(*checksum))
}

/// Parses the batch at the start of `bytes`, and returns its items and its length.
fn read_batch(bytes: &Bytes, number: u32) -> Option<(Vec<BatchItem>, usize)> {
    let (items, length) = batch_header(bytes)?;
    let entries = bytes.slice(BATCH_HEADER_BYTES..items);
    if file_number(bytes)? != number || checksum_difference(&entries).unwrap_or(0) != 0 {
        return None;
    }
    Some((read_items(&mut &bytes[items..length], &entries)?, length))
}

fn read_items(input: &mut &[u8], entries: &Bytes) -> Option<Vec<BatchItem>> {
    const ENTRIES: u64 = 1;
    const COMMAND: u64 = 2;
    const KEY_VALUE: u64 = 3;
    const CLEAR: u64 = 1;
    const COMPACT: u64 = 2;
    const PUT: u64 = 1;
    let (mut items, mut entry_start) = (Vec::new(), 0);
    for _ in 0..varint(input)? {
        let _raft_group = varint(input)?;
        match (varint(input)?, varint(input)?) {
            (ENTRIES, 0) => {}
            (ENTRIES, count) => {
                let _first_index = varint(input)?;
                for _ in 0..count {
                    let end = varint(input)? as usize;
                    let entry = entries.slice_ref(entries.get(entry_start..end)?);
                    items.push(BatchItem::Entry(
                        Entry::parse_from_carllerche_bytes(&entry).ok()?,
                    ));
                    entry_start = end;
                }
            }
            (COMMAND, CLEAR) => items.push(BatchItem::Clear),
            (COMMAND, COMPACT) => items.push(BatchItem::Compact(varint(input)?)),
            (KEY_VALUE, PUT) => items.push(match (string(input)?, string(input)?) {
                (b"hard-state", value) => BatchItem::HardState(parse(value)?),
                (b"conf-state", value) => {
                    BatchItem::Owner(*parse::<ConfState>(value)?.voters.first()?)
                }
                (b"truncated", value) => {
                    let base: SnapshotMetadata = parse(value)?;
                    BatchItem::Base(LogId::from(&base))
                }
                (b"__\x01", _) => BatchItem::PartialCopy,
                // Skip the `installing` key: the store shows whether a snapshot was installed.
                _ => continue,
            }),
            _ => return None,
        }
    }
    Some(items)
}

fn varint(input: &mut &[u8]) -> Option<u64> {
    prost::encoding::decode_varint(input).ok()
}

fn string<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = varint(input)? as usize;
    input.split_off(..length)
}

fn parse<M: Message>(bytes: &[u8]) -> Option<M> {
    M::parse_from_bytes(bytes).ok()
}
