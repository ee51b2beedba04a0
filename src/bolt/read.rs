//! Reads an untrusted bbolt file.
//!
//! Any input yields either data or an [`enum@Error`]. Lengths are bounds-checked, cycles between
//! pages are detected, and keys must ascend. Only a snapshot's trailing checksum can detect a
//! changed value.

use super::Error;
use super::ahead::ReadAhead;
use super::meta::{self, Meta};
use super::page::{HEAD_LEN, Item, Page, overflow_in, u64_at};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// The possible page sizes. bbolt uses the page size of the machine that created the file.
const PAGE_SIZES: [u32; 7] = [4096, 1024, 2048, 8192, 16384, 32768, 65536];

/// No valid file is large enough for a deeper tree.
const MAX_DEPTH: usize = 64;

/// An open database file.
pub struct Reader {
    file: File,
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

/// A key and its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    pub key: &'a [u8],
    pub value: &'a [u8],
    /// The key's offset in the file. The value follows directly, so both can be read again with
    /// [`Reader::read_ahead`].
    pub offset: u64,
}

impl Reader {
    /// Opens a database and reads its list of buckets. A checksum may follow the database.
    pub fn open(file: File) -> Result<Reader, Error> {
        let len = file.metadata()?.len();
        let meta = find_meta(&file)?;
        let expected = meta.pages.saturating_mul(u64::from(meta.page_size));
        if len < expected {
            return Err(Error::Cut { len, expected });
        }
        let mut reader = Reader {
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
        ReadAhead::new(&self.file, self.byte_size())
    }

    fn read_buckets(&self) -> Result<BTreeMap<Vec<u8>, Root>, Error> {
        let mut buckets = BTreeMap::new();
        let mut cursor = Cursor::new(self, Some(&Root::Page(self.meta.root)));
        while let Some((page, item)) = cursor.next_item()? {
            let root = u64_at(item.value, 0);
            let root = match root.filter(|_| item.is_bucket && item.value.len() >= HEAD_LEN) {
                None => return Err(page.damaged("what should be a bucket is none")),
                Some(0) => Root::Inline {
                    offset: item.offset + (item.key.len() + HEAD_LEN) as u64,
                    len: item.value.len() - HEAD_LEN,
                },
                Some(root) => Root::Page(root),
            };
            buckets.insert(item.key.to_vec(), root);
        }
        Ok(buckets)
    }

    /// Reads a page, including its overflow pages.
    fn page(&self, file: &mut ReadAhead<'_>, id: u64) -> Result<Page, Error> {
        let damaged = |problem| Error::Damaged { page: id, problem };
        let page_size = u64::from(self.meta.page_size);
        if id < 2 || id >= self.meta.pages {
            return Err(damaged("there is no such page"));
        }
        let offset = id * page_size;
        let head = file.read(offset, self.meta.page_size as usize)?;
        if u64_at(head, 0) != Some(id) {
            return Err(damaged("it says that it is another one"));
        }
        let pages = 1 + u64::from(overflow_in(head));
        if pages > self.meta.pages - id {
            return Err(damaged("it reaches beyond the file"));
        }
        let len = usize::try_from(pages * page_size).map_err(|_| damaged("it is too large"))?;
        let bytes = file.read(offset, len)?[..len].to_vec();
        Ok(Page { id, offset, bytes })
    }

    fn root(&self, file: &mut ReadAhead<'_>, root: &Root) -> Result<Page, Error> {
        match *root {
            Root::Page(id) => self.page(file, id),
            Root::Inline { offset, len } => Ok(Page {
                id: offset / u64::from(self.meta.page_size),
                offset,
                bytes: file.read(offset, len)?[..len].to_vec(),
            }),
        }
    }
}

/// Returns the newest valid meta. The offset of the second one depends on the page size.
fn find_meta(file: &File) -> Result<Meta, Error> {
    let read = |offset| -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; meta::SPAN];
        match file.read_exact_at(&mut bytes, offset) {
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
        first.err().unwrap_or("its pages have an impossible size"),
    ))
}

/// Iterates over the entries of one bucket.
pub struct Cursor<'a> {
    reader: &'a Reader,
    file: ReadAhead<'a>,
    /// The pages from the root to the current leaf, each with the index of its next element.
    path: Vec<(Page, usize)>,
    /// Set until the first call.
    root: Option<Root>,
    /// One bit for each page of the file.
    visited: Vec<u64>,
    last_key: Vec<u8>,
}

impl<'a> Cursor<'a> {
    fn new(reader: &'a Reader, root: Option<&Root>) -> Cursor<'a> {
        Cursor {
            reader,
            file: reader.read_ahead(),
            path: Vec::new(),
            root: root.cloned(),
            visited: Vec::new(),
            last_key: Vec::new(),
        }
    }

    pub fn next_entry(&mut self) -> Result<Option<Entry<'_>>, Error> {
        match self.next_item()? {
            None => Ok(None),
            Some((page, item)) if item.is_bucket => {
                Err(page.damaged("there is a bucket within a bucket"))
            }
            Some((_, item)) => Ok(Some(Entry {
                key: item.key,
                value: item.value,
                offset: item.offset,
            })),
        }
    }

    fn next_item(&mut self) -> Result<Option<(&Page, Item<'_>)>, Error> {
        if let Some(root) = self.root.take() {
            if let Root::Page(id) = root {
                self.visit(id)?;
            }
            let page = self.reader.root(&mut self.file, &root)?;
            self.path.push((page, 0));
        }
        if !self.descend()? {
            return Ok(None);
        }
        let (page, next) = self.path.last_mut().expect("it ends in a leaf");
        let item = page.item(*next)?;
        *next += 1;
        if item.key <= self.last_key.as_slice() {
            return Err(page.damaged("keys are out of order"));
        }
        self.last_key.clear();
        self.last_key.extend_from_slice(item.key);
        Ok(Some((page, item)))
    }

    /// Moves to a leaf with elements left. False at the end of the bucket.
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
            let (_, child) = page.child(*next)?;
            *next += 1;
            if self.path.len() == MAX_DEPTH {
                let problem = "the tree is too deep";
                return Err(Error::Damaged {
                    page: child,
                    problem,
                });
            }
            self.visit(child)?;
            let page = self.reader.page(&mut self.file, child)?;
            // Only the root page of an empty bucket may be empty.
            if page.count() == 0 {
                return Err(page.damaged("it is empty"));
            }
            self.path.push((page, 0));
        }
        Ok(false)
    }

    /// Marks a page as visited, and fails if it already was.
    fn visit(&mut self, id: u64) -> Result<(), Error> {
        if self.visited.is_empty() {
            let words = self.reader.meta.pages.div_ceil(64);
            self.visited = vec![0; words as usize];
        }
        let bit = 1 << (id % 64);
        match self.visited.get_mut((id / 64) as usize) {
            Some(word) if *word & bit == 0 => {
                *word |= bit;
                Ok(())
            }
            Some(_) => Err(Error::Damaged {
                page: id,
                problem: "the tree comes back to it",
            }),
            None => Err(Error::Damaged {
                page: id,
                problem: "there is no such page",
            }),
        }
    }
}
