//! The three readers of raft logs: recovery, salvage, and the reader of etcd's logs. The first byte
//! of an input is the applied index. Each further part adds a record, damage or a segment. The harness
//! computes the lengths and checksums of records.
//!
//! Entries must be in order, and only a successful recovery may change the files. A recovered log
//! must be readable, open again without a sign of loss, and read the same by etcd's rules.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use prost::encoding::{bytes, uint32, uint64};
use stele::internals::salvage_entries;
use stele::internals::wal::{Entry, LogContents, Losses, Wal, WalError, WalReader, WalSettings};

use super::{SEPARATOR, Target, part, parts};

pub(super) const TARGET: Target = Target { seeds, check };

// The record types of etcd's `walpb`.
const METADATA: u8 = 1;
const ENTRY: u8 = 2;
const STATE: u8 = 3;
const CRC: u8 = 4;
const SNAPSHOT: u8 = 5;
/// Switches to the segment with this sequence number and first index.
const SEGMENT: u8 = 6;
const RAW: u8 = 7;
/// Appends this many words of zeros.
const ZEROS: u8 = 8;
/// Removes this many bytes.
const CUT: u8 = 9;
/// Flips bits at a distance from the end.
const FLIP: u8 = 10;

const MEMBER_ID: u64 = 1;

fn check(input: &[u8]) -> bool {
    let Some((&applied, input)) = input.split_first() else {
        return false;
    };
    let applied = u64::from(applied);
    // Prefer a file system in memory, because recovery syncs.
    let root = tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .unwrap();
    let dir = root.path();
    let segments = segments(input);
    for (name, content) in &segments {
        fs::write(dir.join(name), content).unwrap();
    }

    let as_etcd = read_as_etcd(dir, applied);
    if let Ok(entries) = salvage_entries(dir) {
        assert!(entries.is_sorted_by(|previous, next| previous.index < next.index));
    }
    let settings = WalSettings::on_disk(dir);
    match Wal::open(&settings, MEMBER_ID, applied, 2, Losses::Accepted) {
        Ok(Some(log)) => {
            check_recovered(log, &settings, applied);
            true
        }
        refusal => {
            for (name, content) in &segments {
                assert!(
                    fs::read(dir.join(name)).unwrap() == *content,
                    "{name} changed"
                );
            }
            matches!(refusal, Err(WalError::WrittenByEtcd(_))) && as_etcd.is_ok()
        }
    }
}

fn check_recovered(log: Wal, settings: &WalSettings, applied: u64) {
    let entries = read_all(&log);
    let hard_state = log.hard_state();
    drop(log);

    let again = Wal::open(settings, MEMBER_ID, applied, 2, Losses::Refused)
        .unwrap()
        .unwrap();
    assert_eq!(read_all(&again), entries);
    assert_eq!(again.hard_state(), hard_state);
    drop(again);

    // The two readers have different rules for gaps and snapshots, so compare what both return.
    if let Ok(contents) = read_as_etcd(settings.dir.path(), applied) {
        assert_eq!(contents.hard_state, hard_state);
        for theirs in &contents.entries {
            let ours = entries.iter().find(|entry| entry.index == theirs.index);
            assert!(ours.is_none_or(|ours| ours == theirs));
        }
    }
}

fn read_all(log: &Wal) -> Vec<Entry> {
    let indexes = log.base().index + 1..log.last_index() + 1;
    let entries = log.read(indexes.start, indexes.end, u64::MAX).unwrap();
    assert!(entries.iter().map(|entry| entry.index).eq(indexes));
    assert!(
        entries
            .iter()
            .all(|entry| log.term(entry.index) == Some(entry.term))
    );
    entries
}

fn read_as_etcd(dir: &Path, from: u64) -> Result<LogContents, WalError> {
    let contents = WalReader::open(dir)?.read(from)?;
    let entries = &contents.entries;
    assert!(entries.is_sorted_by(|previous, next| previous.index + 1 == next.index));
    assert!(entries.iter().all(|entry| entry.index >= from));
    Ok(contents)
}

/// The name and content of each file.
fn segments(input: &[u8]) -> BTreeMap<String, Vec<u8>> {
    let name = |sequence: u8, first_index: u8| format!("{sequence:016x}-{first_index:016x}.wal");
    let mut files = BTreeMap::<String, Vec<u8>>::new();
    let mut file = files.entry(name(0, 0)).or_default();
    let mut crc = 0;
    for step in parts(input) {
        match *step {
            [kind @ ..=SNAPSHOT, ref data @ ..] => {
                crc = crc32c::crc32c_append(crc, data);
                append_record(file, kind, crc, data);
            }
            [SEGMENT, sequence, index] => file = files.entry(name(sequence, index)).or_default(),
            [RAW, ref data @ ..] => file.extend(data),
            [ZEROS, words] => file.extend(vec![0; 8 * usize::from(words)]),
            [CUT, count] => file.truncate(file.len().saturating_sub(count.into())),
            [FLIP, distance, bits] => {
                if let Some(byte) = file.iter_mut().nth_back(distance.into()) {
                    *byte ^= bits;
                }
            }
            _ => {}
        }
    }
    files
}

fn append_record(file: &mut Vec<u8>, kind: u8, crc: u32, data: &[u8]) {
    let mut record = Vec::new();
    uint32::encode(1, &kind.into(), &mut record);
    uint32::encode(2, &crc, &mut record);
    bytes::encode(3, &data.to_vec(), &mut record);
    let padding = record.len().next_multiple_of(8) - record.len();
    let mut length = (record.len() as u64).to_le_bytes();
    if padding > 0 {
        length[7] = 0x80 | padding as u8;
    }
    file.extend([&length[..], &record, &[0; 8][..padding]].concat());
}

/// A record whose first protobuf fields are these numbers.
fn record(kind: u8, numbers: &[u64]) -> Vec<u8> {
    let mut record = vec![kind];
    for (tag, number) in (1..).zip(numbers) {
        uint64::encode(tag, number, &mut record);
    }
    record
}

fn seeds() -> Vec<Vec<u8>> {
    let entry = |term, index| {
        let mut entry = record(ENTRY, &[0, term, index]);
        bytes::encode(4, &b"data".to_vec(), &mut entry);
        entry
    };
    // The vote gives the mutations a largest number to copy into other fields.
    let state = |term, commit| record(STATE, &[term, u64::MAX, commit]);
    let mut seeds = Vec::new();
    for is_stele in [0, 1] {
        let mut metadata = record(METADATA, &[MEMBER_ID, 7]);
        uint64::encode(100, &is_stele, &mut metadata);
        let header = [vec![CRC], metadata].join(SEPARATOR);
        let start = [
            header.clone(),
            record(SNAPSHOT, &[0, 0]),
            entry(2, 1),
            entry(2, 2),
            state(2, 1),
        ];
        let replaced = vec![entry(3, 2), state(3, 2), vec![FLIP, 9, 0], vec![ZEROS, 2]];
        let torn = vec![entry(2, 3), state(2, 3), vec![CUT, 9], vec![RAW, 1]];
        let continued = vec![
            vec![SEGMENT, 1, 3],
            header.clone(),
            state(2, 1),
            entry(2, 3),
            state(2, 3),
        ];
        let installed = vec![
            vec![SEGMENT, 1, 9],
            header,
            record(SNAPSHOT, &[9, 3]),
            entry(3, 10),
            state(3, 9),
        ];
        for (applied, end) in [(0, replaced), (1, torn), (2, continued), (9, installed)] {
            seeds.push(part(applied, &[&start[..], &end].concat().join(SEPARATOR)));
        }
    }
    seeds
}
