//! The local copy of a base, from which a replay loads its store.
//!
//! A base is not compressed, and a store is. So the base of a store within its quota can be larger
//! than the member's whole disk. If space is short, the copy is therefore kept in LZ4 blocks. The
//! snapshot's own checksum covers what is read back.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use tokio_util::sync::CancellationToken;

use crate::formats::bolt::ReadAt;
use crate::formats::snapshot::check_room;

/// The store's history uses the same size. Larger blocks would compress better, but slow down
/// random reads.
const BLOCK_BYTES: usize = 32 << 10;

/// A compressed copy checks the room after every 2 MiB of the base.
const BLOCKS_PER_CHECK: usize = 64;

#[derive(Debug)]
pub(super) struct BaseCopy {
    /// The file has no name, so dropping it frees the space.
    file: File,
    dir: PathBuf,
    is_compressed: bool,
    /// The file offset of each block, and of the end. This takes 256 kB for each GiB.
    offsets: Vec<u64>,
    /// The bytes after the last whole block.
    tail: Vec<u8>,
    /// Fails all later reads, which ends a load that blocks its thread.
    cancelled: CancellationToken,
}

impl BaseCopy {
    pub(super) fn create(
        dir: &Path,
        is_compressed: bool,
        cancelled: CancellationToken,
    ) -> io::Result<BaseCopy> {
        Ok(BaseCopy {
            file: tempfile::tempfile_in(dir)?,
            dir: dir.to_owned(),
            is_compressed,
            offsets: vec![0],
            tail: Vec::new(),
            cancelled,
        })
    }

    fn whole_blocks(&self) -> usize {
        self.offsets.len() - 1
    }

    fn block(&self, number: usize) -> io::Result<Vec<u8>> {
        if number == self.whole_blocks() {
            return Ok(self.tail.clone());
        }
        let start = self.offsets[number];
        let mut stored = vec![0; (self.offsets[number + 1] - start) as usize];
        self.file.fill(&mut stored, start)?;
        let mut block = vec![0; BLOCK_BYTES];
        lz4_flex::decompress_into(&stored, &mut block).map_err(io::Error::other)?;
        Ok(block)
    }
}

impl Write for BaseCopy {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.is_compressed {
            return self.file.write(bytes);
        }
        let len = bytes.len().min(BLOCK_BYTES - self.tail.len());
        self.tail.extend_from_slice(&bytes[..len]);
        if self.tail.len() == BLOCK_BYTES {
            let stored = lz4_flex::compress(&self.tail);
            self.file.write_all(&stored)?;
            let start = self.offsets[self.whole_blocks()];
            self.offsets.push(start + stored.len() as u64);
            self.tail.clear();

            // Only the download shows how well the base compresses. The store will be about as large
            // as the copy, so stop when not even half of that is left.
            if self.whole_blocks().is_multiple_of(BLOCKS_PER_CHECK) {
                check_room(&self.dir, start / 2)?;
            }
        }
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl ReadAt for BaseCopy {
    fn byte_size(&self) -> io::Result<u64> {
        if !self.is_compressed {
            return self.file.byte_size();
        }
        Ok((self.whole_blocks() * BLOCK_BYTES + self.tail.len()) as u64)
    }

    fn fill(&self, mut bytes: &mut [u8], offset: u64) -> io::Result<()> {
        check_not_cancelled(&self.cancelled)?;
        if !self.is_compressed {
            return self.file.fill(bytes, offset);
        }
        if offset.saturating_add(bytes.len() as u64) > self.byte_size()? {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut position = offset as usize;
        while !bytes.is_empty() {
            let block = self.block(position / BLOCK_BYTES)?;
            position += bytes.write(&block[position % BLOCK_BYTES..])?;
        }
        Ok(())
    }
}

pub(super) fn check_not_cancelled(cancelled: &CancellationToken) -> io::Result<()> {
    if cancelled.is_cancelled() {
        return Err(io::Error::other("the restore was cancelled"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_returns_every_range_until_it_is_cancelled() {
        let dir = tempfile::tempdir().unwrap();
        for len in [2 * BLOCK_BYTES, 2 * BLOCK_BYTES + 32] {
            let content: Vec<u8> = (0..len).map(|position| (position % 251) as u8).collect();
            let cancelled = CancellationToken::new();
            let mut copy = BaseCopy::create(dir.path(), true, cancelled.clone()).unwrap();
            for piece in content.chunks(5000) {
                copy.write_all(piece).unwrap();
            }
            assert!(copy.file.byte_size().unwrap() < len as u64 / 10);
            for start in [0, BLOCK_BYTES - 1, BLOCK_BYTES] {
                for end in [BLOCK_BYTES, BLOCK_BYTES + 1, len] {
                    let mut found = vec![0; end - start];
                    copy.fill(&mut found, start as u64).unwrap();
                    assert_eq!(found, content[start..end]);
                }
            }
            let error = copy.fill(&mut [0], len as u64).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
            cancelled.cancel();
            copy.fill(&mut [0], 0).unwrap_err();
        }
    }
}
