//! Reads an untrusted bbolt file.
//!
//! Any input yields either data or an [`enum@Error`]. Lengths are bounds-checked, cycles between
//! pages are detected, and keys must ascend. Damage inside a value is not detected here. The
//! checksum at the end of a snapshot file detects it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::sync::Arc;

use super::ahead::{ReadAhead, ReadAt};
use super::meta::{self, Meta};
use super::page::{Entry, HEAD_LEN, Page, overflow_in, u64_at};
use super::{Error, damaged};

/// The possible page sizes. bbolt uses the page size of the machine that created the file.
const PAGE_SIZES: [u32; 7] = [4096, 1024, 2048, 8192, 16384, 32768, 65536];

/// The maximum depth of a tree. No valid file is large enough to exceed it.
const MAX_DEPTH: usize = 64;

/// An open database file.
pub struct BoltReader {
    file: Arc<dyn ReadAt>,
    meta: Meta,
    buckets: BTreeMap<Vec<u8>, Root>,
}

/// Where a bucket's content begins.
#[derive(Clone, Debug)]
enum Root {
    Page(u64),
    /// A small bucket, whose only page is stored inside its parent's page.
    Inline {
        offset: u64,
        len: usize,
    },
}

impl BoltReader {
    /// Opens a database and reads its list of buckets. A checksum may follow the database.
    pub fn open(file: File) -> Result<BoltReader, Error> {
        BoltReader::of(Arc::new(file))
    }

    pub(crate) fn of(file: Arc<dyn ReadAt>) -> Result<BoltReader, Error> {
        let len = file.byte_size()?;
        let meta = find_meta(&*file)?;
        let expected = meta.pages.saturating_mul(u64::from(meta.page_size));
        if len < expected {
            return Err(Error::Cut { len, expected });
        }
        let mut reader = BoltReader {
            file,
            meta,
            buckets: BTreeMap::new(),
        };
        reader.buckets = reader.read_buckets()?;
        Ok(reader)
    }

    /// The size of all used and free pages, without any trailing checksum.
    pub fn byte_size(&self) -> u64 {
        self.meta.pages * u64::from(self.meta.page_size)
    }

    /// The names of all buckets, in order.
    pub fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.buckets.keys().map(Vec::as_slice)
    }

    /// Iterates over a bucket in key order. A missing bucket is treated as empty.
    pub fn bucket(&self, name: &[u8]) -> Cursor<'_> {
        Cursor::new(self, self.buckets.get(name))
    }

    /// A reader for mostly sequential offsets.
    pub fn read_ahead(&self) -> ReadAhead<'_> {
        ReadAhead::new(&*self.file, self.byte_size())
    }

    fn read_buckets(&self) -> Result<BTreeMap<Vec<u8>, Root>, Error> {
        let mut buckets = BTreeMap::new();
        let mut cursor = Cursor::new(self, Some(&Root::Page(self.meta.root)));
        while let Some((page, entry)) = cursor.advance()? {
            let root = u64_at(entry.value, 0);
            let root = match root.filter(|_| entry.is_bucket && entry.value.len() >= HEAD_LEN) {
                None => return Err(damaged(page, "an entry of the root bucket is not a bucket")),
                Some(0) => Root::Inline {
                    offset: entry.offset + (entry.key.len() + HEAD_LEN) as u64,
                    len: entry.value.len() - HEAD_LEN,
                },
                Some(root) => Root::Page(root),
            };
            buckets.insert(entry.key.to_vec(), root);
        }
        Ok(buckets)
    }
}

/// Returns the newest valid meta page. The offset of the second meta page depends on the page size,
/// so each possible size is tried.
fn find_meta(file: &dyn ReadAt) -> Result<Meta, Error> {
    let read = |offset| -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; meta::SPAN];
        match file.fill(&mut bytes, offset) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(Vec::new()),
            result => result.map(|()| bytes),
        }
    };
    let is_plausible = |meta: &Meta| PAGE_SIZES.contains(&meta.page_size) && meta.pages > 2;
    let first = Meta::parse(&read(0)?);
    let mut found: Option<Meta> = first.ok().filter(is_plausible);
    for page_size in PAGE_SIZES {
        let second = Meta::parse(&read(u64::from(page_size))?).ok();
        let second = second.filter(|meta| meta.page_size == page_size && is_plausible(meta));
        if let Some(second) = second
            && found.is_none_or(|first| {
                first.page_size == page_size && first.transaction < second.transaction
            })
        {
            found = Some(second);
        }
    }
    found.ok_or(Error::Foreign(
        first.err().unwrap_or("its page size is invalid"),
    ))
}

/// Iterates over the entries of one bucket.
pub struct Cursor<'a> {
    meta: &'a Meta,
    file: ReadAhead<'a>,
    /// The pages from the root to the current leaf, each with the index of its next element.
    path: Vec<(Page, usize)>,
    /// The bucket's root. The first call of `advance` takes it.
    root: Option<Root>,
    /// One bit for each page of the file, set once this cursor has read the page.
    visited: Vec<u64>,
    last_key: Vec<u8>,
}

impl<'a> Cursor<'a> {
    fn new(reader: &'a BoltReader, root: Option<&Root>) -> Cursor<'a> {
        Cursor {
            meta: &reader.meta,
            file: reader.read_ahead(),
            path: Vec::new(),
            root: root.cloned(),
            visited: vec![0; reader.meta.pages.div_ceil(64) as usize],
            last_key: Vec::new(),
        }
    }

    pub fn next_entry(&mut self) -> Result<Option<Entry<'_>>, Error> {
        match self.advance()? {
            Some((page, entry)) if entry.is_bucket => {
                Err(damaged(page, "unexpected nested bucket"))
            }
            next => Ok(next.map(|(_, entry)| entry)),
        }
    }

    /// Returns the next entry, which may be a bucket, and the id of its page.
    fn advance(&mut self) -> Result<Option<(u64, Entry<'_>)>, Error> {
        if let Some(root) = self.root.take() {
            let page = match root {
                Root::Page(id) => self.read_page(id)?,
                Root::Inline { offset, len } => Page {
                    id: offset / u64::from(self.meta.page_size),
                    offset,
                    bytes: self.file.read(offset, len)?[..len].to_vec(),
                },
            };
            self.path.push((page, 0));
        }
        if !self.descend()? {
            return Ok(None);
        }
        let (page, next) = self.path.last_mut().expect("the path ends in a leaf");
        let entry = page.entry(*next)?;
        *next += 1;
        if entry.key <= self.last_key.as_slice() {
            return Err(damaged(page.id, "keys are out of order"));
        }
        entry.key.clone_into(&mut self.last_key);
        Ok(Some((page.id, entry)))
    }

    /// Moves to the next leaf that has unread elements. Returns false at the end of the bucket.
    fn descend(&mut self) -> Result<bool, Error> {
        while let Some((page, next)) = self.path.last_mut() {
            let is_leaf = page.is_leaf()?;
            if *next >= page.count() {
                self.path.pop();
                continue;
            }
            if is_leaf {
                return Ok(true);
            }
            let child = page.child(*next)?;
            *next += 1;
            if self.path.len() == MAX_DEPTH {
                return Err(damaged(child, "the tree is too deep"));
            }
            let page = self.read_page(child)?;
            // A child page is never empty. Only a bucket's root page can be.
            if page.count() == 0 {
                return Err(damaged(child, "it is empty"));
            }
            self.path.push((page, 0));
        }
        Ok(false)
    }

    /// Reads a page, including its overflow pages. Fails if this cursor has read it before.
    fn read_page(&mut self, id: u64) -> Result<Page, Error> {
        if id < 2 || id >= self.meta.pages {
            return Err(damaged(id, "there is no such page"));
        }
        let (word, bit) = (&mut self.visited[(id / 64) as usize], 1 << (id % 64));
        if *word & bit != 0 {
            return Err(damaged(id, "it is referenced more than once"));
        }
        *word |= bit;
        let page_size = u64::from(self.meta.page_size);
        let offset = id * page_size;
        let head = self.file.read(offset, page_size as usize)?;
        if u64_at(head, 0) != Some(id) {
            return Err(damaged(id, "its header has a different page id"));
        }
        let pages = 1 + u64::from(overflow_in(head));
        if pages > self.meta.pages - id {
            return Err(damaged(id, "it extends past the end of the file"));
        }
        let len = usize::try_from(pages * page_size).map_err(|_| damaged(id, "it is too large"))?;
        let bytes = self.file.read(offset, len)?[..len].to_vec();
        Ok(Page { id, offset, bytes })
    }
}
