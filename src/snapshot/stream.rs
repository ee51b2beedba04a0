//! A snapshot on its way to somebody, piece by piece.
//!
//! The first pages of the file say where its root is, which is known when all is
//! written. So the file is made twice from the same [`Changes`]: once to learn its
//! size and its first pages, and then to be sent. The log is read each time; the
//! keys from before the last compaction are read and sorted only once.

use super::save::{SaveError, save};
use crate::mvcc::Changes;
use bytes::{Bytes, BytesMut};
use sha2::{Digest, Sha256};
use std::io::{self, Seek, SeekFrom, Write};

/// Bytes of a piece: as etcd.
const PIECE_BYTES: usize = 32 << 10;

/// The part that is written again at the end.
const HEAD_BYTES: usize = 2 * 4096;

/// The next bytes of a snapshot.
#[derive(Debug, Clone)]
pub struct Piece {
    pub bytes: Bytes,
    /// How many bytes of the database are still to come. 0 with the last ones, and
    /// with the checksum that follows them.
    pub remaining_bytes: u64,
}

/// Hands a store to `send` as a database and the SHA-256 of it. As [`save`] does,
/// it asks `go_on` all the time. When `send` is false, the work ends.
pub fn stream(
    changes: &Changes,
    mut go_on: impl FnMut() -> bool,
    send: impl FnMut(Piece) -> bool,
) -> Result<(), SaveError> {
    let measure = save(changes, Measure::default(), &mut go_on)?;
    let stream = Stream {
        head: measure.head,
        sent_bytes: 0,
        total_bytes: measure.len as u64,
        buffer: BytesMut::new(),
        hasher: Sha256::new(),
        rewriting_at: None,
        send,
    };
    let mut stream = match save(changes, stream, go_on) {
        Err(SaveError::Write(error)) if error.kind() == io::ErrorKind::BrokenPipe => {
            return Err(SaveError::GivenUp);
        }
        result => result?,
    };
    stream.send_piece()?;
    assert_eq!(stream.sent_bytes, stream.total_bytes, "both times the same");
    let checksum = Piece {
        bytes: Bytes::copy_from_slice(&stream.hasher.finalize()),
        remaining_bytes: 0,
    };
    match (stream.send)(checksum) {
        true => Ok(()),
        false => Err(SaveError::GivenUp),
    }
}

/// Keeps the first pages of a file, and otherwise only its length.
#[derive(Default)]
struct Measure {
    head: Vec<u8>,
    position: usize,
    len: usize,
}

impl Write for Measure {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(room) = HEAD_BYTES.checked_sub(self.position) {
            let part = &bytes[..bytes.len().min(room)];
            let end = self.position + part.len();
            self.head.resize(self.head.len().max(end), 0);
            self.head[self.position..end].copy_from_slice(part);
        }
        self.position += bytes.len();
        self.len = self.len.max(self.position);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for Measure {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.position = match to {
            SeekFrom::Start(position) => position as usize,
            SeekFrom::End(0) => self.len,
            _ => return Err(io::ErrorKind::Unsupported.into()),
        };
        Ok(self.position as u64)
    }
}

/// Sends what is written, but for the first pages: those it has already.
struct Stream<S> {
    head: Vec<u8>,
    sent_bytes: u64,
    total_bytes: u64,
    buffer: BytesMut,
    hasher: Sha256,
    /// The first pages are written again: from here on.
    rewriting_at: Option<usize>,
    send: S,
}

impl<S: FnMut(Piece) -> bool> Stream<S> {
    fn send_piece(&mut self) -> io::Result<()> {
        let bytes = self.buffer.split().freeze();
        if bytes.is_empty() {
            return Ok(());
        }
        self.hasher.update(&bytes);
        self.sent_bytes += bytes.len() as u64;
        let piece = Piece {
            bytes,
            remaining_bytes: self.total_bytes.saturating_sub(self.sent_bytes),
        };
        match (self.send)(piece) {
            true => Ok(()),
            false => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }
}

impl<S: FnMut(Piece) -> bool> Write for Stream<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(at) = self.rewriting_at {
            let is_same = self.head.get(at..at + bytes.len()) == Some(bytes);
            assert!(is_same, "the same store makes the same file");
            self.rewriting_at = Some(at + bytes.len());
            return Ok(bytes.len());
        }
        self.buffer.reserve(PIECE_BYTES - self.buffer.len());
        let position = self.sent_bytes as usize + self.buffer.len();
        let len = bytes.len().min(PIECE_BYTES - self.buffer.len());
        let len = match HEAD_BYTES.checked_sub(position) {
            None | Some(0) => {
                self.buffer.extend_from_slice(&bytes[..len]);
                len
            }
            Some(room) => {
                let len = len.min(room);
                self.buffer
                    .extend_from_slice(&self.head[position..position + len]);
                len
            }
        };
        if self.buffer.len() == PIECE_BYTES {
            self.send_piece()?;
        }
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<S> Seek for Stream<S> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        match to {
            SeekFrom::Start(position) => {
                self.rewriting_at = Some(position as usize);
                Ok(position)
            }
            SeekFrom::End(0) => {
                self.rewriting_at = None;
                Ok(self.total_bytes)
            }
            _ => Err(io::ErrorKind::Unsupported.into()),
        }
    }
}
