//! Packs copies of many small byte strings into a few allocations.

use bytes::{BufMut, Bytes, BytesMut};

/// Hands out copies that share a few allocations. The first allocation is exactly as large as the
/// first copy, because often no other copy follows. Later allocations grow from 4 KiB to 1 MiB.
#[derive(Default)]
pub(super) struct Buffer {
    chunk: BytesMut,
    next_chunk_len: usize,
}

impl Buffer {
    const FIRST_CHUNK_LEN: usize = 4 << 10;
    const MAX_CHUNK_LEN: usize = 1 << 20;

    pub(super) fn copy(&mut self, bytes: &[u8]) -> Bytes {
        let len = bytes.len();
        if self.chunk.capacity() - self.chunk.len() < len {
            self.chunk = BytesMut::with_capacity(self.next_chunk_len.max(len));
            self.next_chunk_len =
                (self.next_chunk_len * 2).clamp(Buffer::FIRST_CHUNK_LEN, Buffer::MAX_CHUNK_LEN);
        }
        self.chunk.put_slice(bytes);
        self.chunk.split().freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_megabyte_of_small_copies_needs_few_chunks() {
        let mut buffer = Buffer::default();
        let mut chunks = 0;
        for _ in 0..1024 {
            chunks += usize::from(buffer.chunk.capacity() < 1024);
            buffer.copy(&[0; 1024]);
        }
        assert!(chunks < 12, "{chunks} chunks");
    }

    #[test]
    fn copies_share_chunks_and_keep_their_bytes() {
        let mut buffer = Buffer::default();
        let copies: Vec<Bytes> = (0..2000u32)
            .map(|n| buffer.copy(&[&n.to_be_bytes()[..], b"!"].concat()))
            .collect();
        let large = buffer.copy(&vec![7; 3 << 20]);
        assert_eq!(large.len(), 3 << 20);
        for (n, copy) in copies.iter().enumerate() {
            assert_eq!(copy[..4], (n as u32).to_be_bytes());
            assert_eq!(&copy[4..], b"!");
        }
    }
}
