//! Cuts a snapshot into the pieces that a client receives, and appends its checksum.
//!
//! The file has the schema of the cluster version, so the etcd that a cluster came from can restore
//! it.

use std::io::{self, Write};

use aws_lc_rs::digest::{self, SHA256};
use bytes::Bytes;

use super::save::{SaveError, save, small_buckets, storage_version};
use crate::state::machine::Contents;
use crate::state::machine::version::Version;
use crate::state::mvcc::Changes;

/// The size of a piece, as in etcd (MNT-24).
const PIECE_BYTES: usize = 32 << 10;

/// Pieces are sent in bursts of this size, so that the connection's task wakes once per burst.
const BURST_BYTES: usize = 8 * PIECE_BYTES;

/// The next bytes of a snapshot.
#[derive(Debug, Clone)]
pub(crate) struct Piece {
    pub bytes: Bytes,
    /// The number of database bytes that follow this piece, excluding the checksum.
    pub remaining_bytes: u64,
    /// The file's storage version, which is empty before 3.6.
    pub version: String,
}

/// Encodes a store as an etcd database followed by its SHA-256, and calls `send` with each piece.
/// `go_on` is called regularly and may sleep. Stops if either callback returns false.
pub(crate) fn stream(
    changes: &Changes,
    go_on: impl FnMut() -> bool,
    mut send: impl FnMut(Piece) -> bool,
) -> Result<(), SaveError> {
    let contents = Contents::read(changes)?;
    let version = contents.version.unwrap_or(Version::OWN);
    let buckets = small_buckets(changes, &contents, Some(version));
    drop(contents);
    let open = |remaining_bytes| PieceWriter {
        remaining_bytes,
        version: storage_version(version).unwrap_or_default(),
        buffer: Vec::with_capacity(BURST_BYTES),
        hasher: digest::Context::new(&SHA256),
        send: move |piece| match send(piece) {
            true => Ok(()),
            false => Err(io::ErrorKind::BrokenPipe.into()),
        },
    };
    match save(changes, &buckets, open, go_on).and_then(|pieces| Ok(pieces.finish()?)) {
        Err(SaveError::Write(error)) if error.kind() == io::ErrorKind::BrokenPipe => {
            Err(SaveError::GivenUp)
        }
        result => result,
    }
}

struct PieceWriter<S> {
    remaining_bytes: u64,
    version: String,
    buffer: Vec<u8>,
    hasher: digest::Context,
    send: S,
}

impl<S: FnMut(Piece) -> io::Result<()>> PieceWriter<S> {
    fn finish(mut self) -> io::Result<()> {
        self.flush()?;
        (self.send)(Piece {
            bytes: Bytes::copy_from_slice(self.hasher.finish().as_ref()),
            remaining_bytes: 0,
            version: self.version,
        })
    }
}

impl<S: FnMut(Piece) -> io::Result<()>> Write for PieceWriter<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == BURST_BYTES {
            self.flush()?;
            self.buffer.reserve(BURST_BYTES);
        }
        let len = bytes.len().min(BURST_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..len]);
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        let mut burst = Bytes::from(std::mem::take(&mut self.buffer));
        self.hasher.update(&burst);
        while !burst.is_empty() {
            let bytes = burst.split_to(burst.len().min(PIECE_BYTES));
            self.remaining_bytes -= bytes.len() as u64;
            (self.send)(Piece {
                bytes,
                remaining_bytes: self.remaining_bytes,
                version: self.version.clone(),
            })?;
        }
        Ok(())
    }
}
