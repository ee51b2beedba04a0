//! The bbolt reader. Each part of an input is a page without its trailing zeros. The harness fills
//! in the checksum of a meta page, unless the input has one.
//!
//! Each pair must be in the file at its reported offset. An accepted database must read the same
//! after our writer has written it again, which also requires ascending keys.

use std::fs::File;
use std::io::Write as _;
use std::ops::Range;

use rustix::fs::{MemfdFlags, memfd_create};
use stele::internals::bolt::{BoltReader, BoltWriter, Error, Layout};

use super::{SEPARATOR, Target, parts};

pub(super) const TARGET: Target = Target { seeds, check };

const PAGE_BYTES: usize = 4096;
const PAGE_HEADER_BYTES: usize = 16;
const CHECKSUM: Range<usize> = 72..80;
/// Enough for a tree that is deeper than the reader allows.
const MAX_PAGES: usize = 80;
/// bbolt's limit, which only the writer checks.
const MAX_KEY_BYTES: usize = 32768;

type Pair = (Vec<u8>, Vec<u8>);
type Bucket = (Vec<u8>, Vec<Pair>);

fn check(input: &[u8]) -> bool {
    let mut bytes = Vec::new();
    for page in parts(input).take(MAX_PAGES) {
        bytes.extend_from_slice(page);
        bytes.extend_from_slice(&[0; PAGE_BYTES][page.len().min(PAGE_BYTES)..]);
    }
    for meta in bytes.chunks_exact_mut(PAGE_BYTES).take(2) {
        if meta[CHECKSUM] == [0; 8] {
            let checksum = fnv_1a(&meta[PAGE_HEADER_BYTES..CHECKSUM.start]);
            meta[CHECKSUM].copy_from_slice(&checksum.to_le_bytes());
        }
    }
    let Ok(buckets) = read(&bytes) else {
        return false;
    };
    let is_writable = buckets.iter().all(|(name, pairs)| {
        name.len() <= MAX_KEY_BYTES && pairs.iter().all(|(key, _)| key.len() <= MAX_KEY_BYTES)
    });
    if is_writable {
        assert!(read(&write(&buckets)).unwrap() == buckets);
    }
    true
}

fn fnv_1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, &byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

fn read(bytes: &[u8]) -> Result<Vec<Bucket>, Error> {
    let mut file = File::from(memfd_create("bolt", MemfdFlags::CLOEXEC).unwrap());
    file.write_all(bytes).unwrap();
    let reader = BoltReader::open(file)?;
    assert!(reader.byte_size() <= bytes.len() as u64);
    let mut buckets = Vec::new();
    for name in reader.names() {
        let mut cursor = reader.bucket(name);
        let mut pairs = Vec::new();
        while let Some(entry) = cursor.next_entry()? {
            let pair = [entry.key, entry.value].concat();
            assert!(bytes[entry.offset as usize..].starts_with(&pair));
            pairs.push((entry.key.to_vec(), entry.value.to_vec()));
        }
        buckets.push((name.to_vec(), pairs));
    }
    Ok(buckets)
}

fn write(buckets: &[Bucket]) -> Vec<u8> {
    let pass = |layout| {
        let mut writer = BoltWriter::new(Vec::new(), layout).unwrap();
        for (name, pairs) in buckets {
            for (key, value) in pairs {
                writer.put(key, value).unwrap();
            }
            writer.end_bucket(name).unwrap();
        }
        writer.finish().unwrap()
    };
    let (_, layout) = pass(Layout::default());
    pass(layout).0
}

fn seeds() -> Vec<Vec<u8>> {
    // The larger values need a branch page, and overflow pages.
    let files = [1, 3000, 9000].map(|value_bytes| {
        let pairs = (1..=6).map(|key| (vec![key], vec![0; usize::from(1 - key % 2) * value_bytes]));
        write(&[
            (b"empty".to_vec(), Vec::new()),
            (b"key".to_vec(), pairs.collect()),
        ])
    });
    files
        .into_iter()
        .chain([with_inline_bucket(), with_full_branch()])
        .map(to_input)
        .collect()
}

/// Two of these keys fill a branch page, and the third must not become the only child of another.
fn with_full_branch() -> Vec<u8> {
    let pairs = (1400..1403).map(|key_bytes| (vec![0; key_bytes], vec![0; 1000]));
    write(&[(b"b".to_vec(), pairs.collect())])
}

/// etcd stores a small bucket inside its parent's page, which our writer never does.
fn with_inline_bucket() -> Vec<u8> {
    const LEAF_BYTES: usize = 34;
    let mut file = write(&[(b"b".to_vec(), vec![(b"k".to_vec(), b"v".to_vec())])]);
    let (leaf, root) = file[3 * PAGE_BYTES..].split_at_mut(PAGE_BYTES);
    // Lengthen the bucket's value, clear its root page id, and append the leaf.
    root[28] += LEAF_BYTES as u8;
    root[33] = 0;
    root[49..][..LEAF_BYTES].copy_from_slice(&leaf[..LEAF_BYTES]);
    file
}

fn to_input(mut file: Vec<u8>) -> Vec<u8> {
    for meta in file.chunks_mut(PAGE_BYTES).take(2) {
        meta[CHECKSUM].fill(0);
    }
    let pages = file.chunks(PAGE_BYTES).map(|page| {
        let last = page.iter().rposition(|byte| *byte != 0);
        &page[..last.map_or(0, |at| at + 1)]
    });
    pages.collect::<Vec<_>>().join(SEPARATOR)
}
