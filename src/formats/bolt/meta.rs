//! The two meta pages, which point to the root of the database.

use super::page::{HEAD_LEN, PageKind, head, u32_at, u64_at};

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;

/// The length of a meta page's content, and the length of the part that the checksum covers.
const LEN: usize = 64;
const CHECKED_LEN: usize = 56;

/// How many bytes of a meta page must be read: the page header and the content.
pub(super) const SPAN: usize = HEAD_LEN + LEN;

/// The content of a meta page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Meta {
    pub(super) page_size: u32,
    /// The root page of the tree that lists the buckets.
    pub(super) root: u64,
    pub(super) free_list: u64,
    /// The id of the last page in use, plus one.
    pub(super) pages: u64,
    pub(super) transaction: u64,
}

impl Meta {
    /// Encodes the start of the meta page `id`.
    pub(super) fn encode(&self, id: u64) -> Vec<u8> {
        let (flags, sequence) = (0, 0);
        let mut bytes = head(id, PageKind::Meta, 0, 0).to_vec();
        for number in [MAGIC, VERSION, self.page_size, flags] {
            bytes.extend(number.to_le_bytes());
        }
        for number in [self.root, sequence, self.free_list, self.pages] {
            bytes.extend(number.to_le_bytes());
        }
        bytes.extend(self.transaction.to_le_bytes());
        bytes.extend(fnv_1a(&bytes[HEAD_LEN..]).to_le_bytes());
        bytes
    }

    /// Parses and validates the start of a meta page.
    pub(super) fn parse(page: &[u8]) -> Result<Meta, &'static str> {
        let content = page.get(HEAD_LEN..SPAN).ok_or("it is too short")?;
        let number = |at| u64_at(content, at).ok_or("it is too short");
        let short = |at| u32_at(content, at).ok_or("it is too short");
        if short(0)? != MAGIC {
            return Err("it has the wrong magic number");
        }
        if short(4)? != VERSION {
            return Err("its format version is not supported");
        }
        if number(CHECKED_LEN)? != fnv_1a(&content[..CHECKED_LEN]) {
            return Err("the checksum of its meta page is wrong");
        }
        Ok(Meta {
            page_size: short(8)?,
            root: number(16)?,
            free_list: number(32)?,
            pages: number(40)?,
            transaction: number(48)?,
        })
    }
}

/// The 64-bit FNV1a hash.
fn fnv_1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, &byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}
