//! Page headers and elements.
//!
//! A [`Page`] contains untrusted bytes. Every access is bounds-checked and returns an error instead
//! of panicking.

use super::Error;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Branch,
    Leaf,
    Meta,
    FreeList,
}

impl Kind {
    pub(super) fn flags(self) -> u16 {
        match self {
            Kind::Branch => 0x01,
            Kind::Leaf => 0x02,
            Kind::Meta => 0x04,
            Kind::FreeList => 0x10,
        }
    }
}

/// Length of a page header.
pub(super) const HEAD_LEN: usize = 16;
/// Length of an element, in a leaf and in a branch.
pub(super) const ELEMENT_LEN: usize = 16;
/// An element of a leaf with this flag is a bucket.
pub(super) const IS_BUCKET: u32 = 1;

/// Encodes the header of a page that continues over `overflow` more pages.
pub(super) fn head(id: u64, kind: Kind, count: u16, overflow: u32) -> [u8; HEAD_LEN] {
    let mut head = [0; HEAD_LEN];
    head[..8].copy_from_slice(&id.to_le_bytes());
    head[8..10].copy_from_slice(&kind.flags().to_le_bytes());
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

/// An element of a leaf.
pub(super) struct Item<'a> {
    pub(super) is_bucket: bool,
    pub(super) key: &'a [u8],
    pub(super) value: &'a [u8],
    /// The key's offset in the file. The value follows the key.
    pub(super) offset: u64,
}

impl Page {
    pub(super) fn damaged(&self, problem: &'static str) -> Error {
        let page = self.id;
        Error::Damaged { page, problem }
    }

    /// Whether it is a leaf; otherwise it is a branch.
    pub(super) fn is_leaf(&self) -> Result<bool, Error> {
        let flags = self.bytes.get(8..10).map(|flags| [flags[0], flags[1]]);
        match flags.map(u16::from_le_bytes) {
            Some(flags) if flags == Kind::Leaf.flags() => Ok(true),
            Some(flags) if flags == Kind::Branch.flags() => Ok(false),
            _ => Err(self.damaged("neither a leaf nor a branch")),
        }
    }

    /// The number of elements.
    pub(super) fn count(&self) -> usize {
        match self.bytes.get(10..12) {
            Some(count) => usize::from(u16::from_le_bytes([count[0], count[1]])),
            None => 0,
        }
    }

    pub(super) fn item(&self, index: usize) -> Result<Item<'_>, Error> {
        self.item_at(index)
            .ok_or_else(|| self.damaged("an element reaches beyond the page"))
    }

    fn item_at(&self, index: usize) -> Option<Item<'_>> {
        let (at, element) = self.element(index)?;
        let start = at + u32_at(element, 4)? as usize;
        let key_len = u32_at(element, 8)? as usize;
        let value_len = u32_at(element, 12)? as usize;
        let rest = self.bytes.get(start..)?;
        let (key, rest) = rest.split_at_checked(key_len)?;
        Some(Item {
            is_bucket: u32_at(element, 0)? & IS_BUCKET != 0,
            key,
            value: rest.get(..value_len)?,
            offset: self.offset + start as u64,
        })
    }

    /// The first key and the page id of a branch's child.
    pub(super) fn child(&self, index: usize) -> Result<(&[u8], u64), Error> {
        self.child_at(index)
            .ok_or_else(|| self.damaged("an element reaches beyond the page"))
    }

    fn child_at(&self, index: usize) -> Option<(&[u8], u64)> {
        let (at, element) = self.element(index)?;
        let start = at + u32_at(element, 0)? as usize;
        let key_len = u32_at(element, 4)? as usize;
        let key = self.bytes.get(start..)?.get(..key_len)?;
        Some((key, u64_at(element, 8)?))
    }

    /// An element's offset in the page, and its bytes.
    fn element(&self, index: usize) -> Option<(usize, &[u8])> {
        let at = HEAD_LEN + index * ELEMENT_LEN;
        Some((at, self.bytes.get(at..at + ELEMENT_LEN)?))
    }
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    let number = bytes.get(at..at + 4)?;
    Some(u32::from_le_bytes(number.try_into().ok()?))
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    let number = bytes.get(at..at + 8)?;
    Some(u64::from_le_bytes(number.try_into().ok()?))
}
