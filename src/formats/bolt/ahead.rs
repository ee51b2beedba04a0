//! Adaptive read-ahead, which saves system calls when reads are mostly sequential.

use std::fmt::Debug;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// The maximum read-ahead in bytes. Larger reads are not faster.
const MAX_AHEAD: usize = 256 << 10;

/// The bytes of a database: a file, or a compressed copy of one.
pub(crate) trait ReadAt: Debug + Send + Sync {
    fn byte_size(&self) -> io::Result<u64>;

    /// Fills all of `bytes`, or fails with `UnexpectedEof`.
    fn fill(&self, bytes: &mut [u8], offset: u64) -> io::Result<()>;
}

impl ReadAt for File {
    fn byte_size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn fill(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(bytes, offset)
    }
}

/// A file reader whose read-ahead doubles with each sequential read and resets after a seek.
#[derive(Debug)]
pub struct ReadAhead<'f> {
    file: &'f dyn ReadAt,
    /// Read-ahead stops at this offset.
    end: u64,
    /// The file offset of `bytes`. Only the first `len` bytes are valid.
    start: u64,
    len: usize,
    bytes: Vec<u8>,
    ahead: usize,
}

impl<'f> ReadAhead<'f> {
    pub(super) fn new(file: &'f dyn ReadAt, end: u64) -> ReadAhead<'f> {
        ReadAhead {
            file,
            end,
            start: 0,
            len: 0,
            bytes: Vec::new(),
            ahead: 0,
        }
    }

    /// Returns at least `len` bytes at `offset`. Fails if the file is too short.
    pub fn read(&mut self, offset: u64, len: usize) -> io::Result<&[u8]> {
        let end = self.start + self.len as u64;
        if offset < self.start || offset + len as u64 > end {
            let is_onward = offset >= self.start && offset <= end + self.ahead as u64;
            self.ahead = match is_onward {
                true => (2 * self.ahead.max(len)).min(MAX_AHEAD),
                false => 0,
            };
            let rest = usize::try_from(self.end.saturating_sub(offset)).unwrap_or(usize::MAX);
            let wanted = self.ahead.min(rest).max(len);
            if self.bytes.len() < wanted {
                self.bytes.resize(wanted, 0);
            }
            self.len = 0;
            self.file.fill(&mut self.bytes[..wanted], offset)?;
            (self.start, self.len) = (offset, wanted);
        }
        let at = (offset - self.start) as usize;
        Ok(&self.bytes[at..self.len])
    }
}
