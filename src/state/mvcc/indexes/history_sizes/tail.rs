//! The *tail* of the history index: the versions that were most recently overwritten or deleted,
//! kept in memory in revision order.
//!
//! The versions are stored in chunks that readers share. Each version is encoded as its main revision
//! (i64), its size in bytes (u32), the length of its key (u32), and the key. The sub-revisions (u32) are
//! in a separate list, which releases up to 0.6.0 ignore and do not write. A missing one counts as 0.

use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, Bytes};

use crate::state::mvcc::indexes::size::SizeChange;
use crate::state::mvcc::revision::Revision;

/// The limits of a tail. A longer tail means fewer segments on disk, but every query scans the tail
/// (about 0.1 ms), and writes wait while it is sorted (about 1.5 ms).
const MAX_VERSIONS: usize = if cfg!(test) { 12 } else { 16 << 10 };
const MAX_BYTES: usize = 4 << 20;

/// Chunks are small, because publishing the tail copies its last chunk.
const CHUNK_BYTES: usize = if cfg!(test) { 50 } else { 16 << 10 };

#[derive(Clone, Copy)]
pub(super) struct OldVersion<'a> {
    /// The change that overwrote or deleted this version. For a tombstone, its own change.
    pub(super) at: Revision,
    pub(super) bytes: u32,
    pub(super) key: &'a [u8],
}

#[derive(Clone)]
pub(super) struct Chunk {
    pub(super) versions: Bytes,
    pub(super) subs: Bytes,
}

/// The tail as of one revision; cheap to clone.
#[derive(Clone)]
pub(super) struct TailChunks {
    full: Arc<Vec<Chunk>>,
    last: Chunk,
}

#[derive(Default)]
pub(super) struct HistoryTail {
    full_chunks: Arc<Vec<Chunk>>,
    last_versions: Vec<u8>,
    last_subs: Vec<u8>,
    versions: usize,
    full_bytes: usize,
}

impl HistoryTail {
    pub(super) fn add(&mut self, change: SizeChange<'_>) {
        for size in change.old_versions() {
            self.push(OldVersion {
                at: change.at,
                bytes: u32::try_from(size.bytes).expect("a command is smaller than 4 GiB"),
                key: change.key,
            });
        }
    }

    pub(super) fn push(&mut self, version: OldVersion<'_>) {
        let versions = &mut self.last_versions;
        versions.put_i64(version.at.main);
        versions.put_u32(version.bytes);
        versions.put_u32(version.key.len() as u32);
        versions.put_slice(version.key);
        self.last_subs.put_u32(version.at.sub);
        self.versions += 1;

        if self.last_versions.len() >= CHUNK_BYTES {
            let chunk = self.last_chunk();
            Arc::make_mut(&mut self.full_chunks).push(chunk);
            self.full_bytes += self.last_versions.len();
            self.last_versions.clear();
            self.last_subs.clear();
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.full_bytes + self.last_versions.len()
    }

    pub(super) fn is_full(&self) -> bool {
        self.versions >= MAX_VERSIONS || self.bytes() >= MAX_BYTES
    }

    pub(super) fn chunks(&self) -> TailChunks {
        TailChunks {
            full: Arc::clone(&self.full_chunks),
            last: self.last_chunk(),
        }
    }

    fn last_chunk(&self) -> Chunk {
        Chunk {
            versions: Bytes::copy_from_slice(&self.last_versions),
            subs: Bytes::copy_from_slice(&self.last_subs),
        }
    }
}

impl TailChunks {
    pub(super) fn iter(&self) -> impl Iterator<Item = &Chunk> {
        self.full.iter().chain([&self.last])
    }

    pub(super) fn versions(&self) -> impl Iterator<Item = OldVersion<'_>> {
        self.iter().flat_map(Chunk::versions)
    }

    /// The versions from the main revision `main` on, and a few earlier ones.
    pub(super) fn versions_from(&self, main: i64) -> impl Iterator<Item = OldVersion<'_>> {
        let begins_earlier = |chunk: &Chunk| {
            let first = chunk.versions().next();
            first.is_some_and(|first| first.at.main < main)
        };
        let skipped = self.full.partition_point(begins_earlier).saturating_sub(1);
        self.iter().skip(skipped).flat_map(Chunk::versions)
    }
}

impl Chunk {
    pub(super) fn versions(&self) -> impl Iterator<Item = OldVersion<'_>> {
        let mut rest = &self.versions[..];
        let mut subs = &self.subs[..];
        std::iter::from_fn(move || {
            let main = rest.try_get_i64().ok()?;
            let bytes = rest.try_get_u32().ok()?;
            let key_len = rest.try_get_u32().ok()? as usize;
            Some(OldVersion {
                at: Revision::new(main, subs.try_get_u32().unwrap_or(0)),
                bytes,
                key: rest.split_off(..key_len)?,
            })
        })
    }
}

/// The versions in key order.
///
/// This sort is the largest cost that the index adds to a put. Comparing whole keys would read
/// their long common prefixes repeatedly. Instead, this function packs the next few bytes of each
/// key into an integer, sorts the integers, and reads further bytes only to break ties.
pub(super) fn sorted(chunks: &TailChunks) -> Vec<OldVersion<'_>> {
    let versions: Vec<_> = chunks.versions().collect();
    let mut order: Vec<(u64, usize)> = (0..versions.len()).map(|index| (0, index)).collect();
    let mut unsorted = vec![(order.as_mut_slice(), 0)];
    while let Some((run, depth)) = unsorted.pop() {
        for (digit, index) in run.iter_mut() {
            *digit = first_digit(&versions[*index].key[depth..]);
        }
        run.sort_unstable_by_key(|(digit, _)| *digit);
        for ties in run.chunk_by_mut(|a, b| a.0 == b.0) {
            if ties.len() > 1 && versions[ties[0].1].key.len() > depth + DIGIT_BYTES {
                unsorted.push((ties, depth + DIGIT_BYTES));
            }
        }
    }
    order.iter().map(|(_, index)| versions[*index]).collect()
}

const DIGIT_BYTES: usize = 7;

/// Packs the key's first seven bytes, padded with zeros, into an integer. The eighth byte is the
/// key's length, or 255 if the key is longer than seven bytes.
fn first_digit(key: &[u8]) -> u64 {
    if let Some(bytes) = key.first_chunk() {
        return u64::from_be_bytes(*bytes) | 0xff;
    }
    let mut digit = [0; DIGIT_BYTES + 1];
    digit[..key.len()].copy_from_slice(key);
    u64::from_be_bytes(digit) | key.len() as u64
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn keys_are_sorted_as_byte_strings(
            mut keys in vec(vec(prop_oneof![9 => Just(0), 1 => Just(0xff)], 1..24), 0..40),
        ) {
            let mut tail = HistoryTail::default();
            for key in &keys {
                tail.push(OldVersion { at: Revision::new(2, 0), bytes: 0, key });
            }
            keys.sort();
            prop_assert!(sorted(&tail.chunks()).iter().map(|version| version.key).eq(&keys));
        }
    }
}
