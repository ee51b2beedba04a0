//! Page headers and elements.
//!
//! A [`Page`] contains untrusted bytes. Every access is bounds-checked and returns an error instead
//! of panicking.

use super::{Error, damaged};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PageKind {
    Branch = 0x01,
    Leaf = 0x02,
    Meta = 0x04,
    FreeList = 0x10,
}

/// Length of a page header.
pub(super) const HEAD_LEN: usize = 16;
/// The length of an element, which is the same in leaf and branch pages.
pub(super) const ELEMENT_LEN: usize = 16;
/// The flag that marks a leaf element as a bucket.
pub(super) const IS_BUCKET: u32 = 1;

/// Encodes a page header. `overflow` is the number of extra pages that the content occupies.
pub(super) fn head(id: u64, kind: PageKind, count: u16, overflow: u32) -> [u8; HEAD_LEN] {
    let mut head = [0; HEAD_LEN];
    head[..8].copy_from_slice(&id.to_le_bytes());
    head[8..10].copy_from_slice(&(kind as u16).to_le_bytes());
    head[10..12].copy_from_slice(&count.to_le_bytes());
    head[12..].copy_from_slice(&overflow.to_le_bytes());
    head
}

/// Reads the number of overflow pages from a header.
pub(super) fn overflow_in(head: &[u8]) -> u32 {
    u32_at(head, 12).unwrap_or(0)
}

/// A page, including its overflow pages.
pub(super) struct Page {
    pub(super) id: u64,
    /// The page's offset in the file.
    pub(super) offset: u64,
    pub(super) bytes: Vec<u8>,
}

/// An element of a leaf: a key and its value.
#[derive(Clone, Copy)]
pub struct Entry<'a> {
    pub key: &'a [u8],
    pub value: &'a [u8],
    /// The key's offset in the file. The value follows directly, so both can be read again with
    /// a [`ReadAhead`](super::ReadAhead).
    pub offset: u64,
    pub(super) is_bucket: bool,
}

impl Page {
    /// True for a leaf, false for a branch.
    pub(super) fn is_leaf(&self) -> Result<bool, Error> {
        match u16_at(&self.bytes, 8) {
            Some(kind) if kind == PageKind::Leaf as u16 => Ok(true),
            Some(kind) if kind == PageKind::Branch as u16 => Ok(false),
            _ => Err(damaged(
                self.id,
                "it is neither a leaf page nor a branch page",
            )),
        }
    }

    /// The number of elements.
    pub(super) fn count(&self) -> usize {
        u16_at(&self.bytes, 10).map_or(0, usize::from)
    }

    pub(super) fn entry(&self, index: usize) -> Result<Entry<'_>, Error> {
        self.parse_element(index, |at, bytes| {
            let start = u32_at(bytes, 4)? as usize;
            let key_len = u32_at(bytes, 8)? as usize;
            let (key, rest) = bytes.get(start..)?.split_at_checked(key_len)?;
            Some(Entry {
                key,
                value: rest.get(..u32_at(bytes, 12)? as usize)?,
                offset: self.offset + (at + start) as u64,
                is_bucket: u32_at(bytes, 0)? & IS_BUCKET != 0,
            })
        })
    }

    /// The page id of a branch's child.
    pub(super) fn child(&self, index: usize) -> Result<u64, Error> {
        self.parse_element(index, |_, bytes| {
            let key_end = u32_at(bytes, 0)? as usize + u32_at(bytes, 4)? as usize;
            u64_at(bytes, 8).filter(|_| key_end <= bytes.len())
        })
    }

    /// Calls `parse` with an element's offset in the page and all bytes from that offset on.
    fn parse_element<'a, T>(
        &'a self,
        index: usize,
        parse: impl FnOnce(usize, &'a [u8]) -> Option<T>,
    ) -> Result<T, Error> {
        let at = HEAD_LEN + index * ELEMENT_LEN;
        let parsed = self.bytes.get(at..).and_then(|bytes| parse(at, bytes));
        parsed.ok_or_else(|| damaged(self.id, "an element extends past the end of the page"))
    }
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}
