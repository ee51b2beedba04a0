//! Writes a database file from its first byte to its last.
//!
//! Buckets are written one after another, each in key order, so only one page for each
//! level of the tree is in memory. The meta pages at the start of the file contain its
//! [`Layout`], which depends on all that follows. A stream gets the layout from a dry
//! run, which needs only the lengths of the values. A file can be patched at the end.

use super::meta::Meta;
use super::page::{ELEMENT_LEN, HEAD_LEN, IS_BUCKET, Kind, head};
use std::io::{self, Seek, SeekFrom, Write};

/// bbolt's page size on nearly all machines. It can read any other.
const PAGE_SIZE: usize = 4096;

static ZEROS: [u8; PAGE_SIZE] = [0; PAGE_SIZE];

const FREE_LIST: u64 = 2;

/// Limits of bbolt.
const MAX_KEY_LEN: usize = 32768;
const MAX_VALUE_LEN: usize = (1 << 31) - 2;

/// The size of a file and the place of its root.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Layout {
    root: u64,
    pages: u64,
}

impl Layout {
    pub fn byte_size(self) -> u64 {
        self.pages * PAGE_SIZE as u64
    }

    fn write_meta_pages(self, file: &mut impl Write) -> io::Result<()> {
        for id in 0..2 {
            let meta = Meta {
                page_size: PAGE_SIZE as u32,
                root: self.root,
                free_list: FREE_LIST,
                pages: self.pages,
                transaction: id,
            };
            let meta = meta.encode(id);
            file.write_all(&meta)?;
            file.write_all(&ZEROS[meta.len()..])?;
        }
        Ok(())
    }
}

/// Writes to `F`, which should be buffered, and syncs nothing. After an error the file
/// is unusable.
pub struct Writer<F> {
    pages: Pages<F>,
    /// Name and root page of each finished bucket.
    buckets: Vec<(Vec<u8>, u64)>,
    /// The bucket that is being written.
    open: Option<(Vec<u8>, Tree)>,
}

impl<F: Write + Seek> Writer<F> {
    /// Begins a file whose layout is not known yet.
    pub fn new(file: F) -> io::Result<Writer<F>> {
        Writer::with_layout(file, Layout::default())
    }

    /// Ends the file and corrects its meta pages. Returns it positioned at its end.
    pub fn finish(self) -> io::Result<F> {
        let (mut file, layout) = self.end()?;
        file.rewind()?;
        layout.write_meta_pages(&mut file)?;
        file.seek(SeekFrom::End(0))?;
        Ok(file)
    }
}

impl Writer<io::Sink> {
    /// A writer that only computes the layout.
    pub fn dry_run() -> Self {
        Writer::with_layout(io::sink(), Layout::default()).expect("a sink cannot fail")
    }

    /// Like [`Writer::put`], with only the length of the value.
    pub fn reserve(&mut self, key: &[u8], value_len: usize) -> io::Result<()> {
        let (_, tree) = self.open.as_mut().expect("a pair belongs to a bucket");
        tree.put_key(&mut self.pages, 0, key, value_len)
    }
}

impl<F: Write> Writer<F> {
    /// Begins a file with the layout from a dry run over the same pairs.
    pub fn with_layout(mut file: F, layout: Layout) -> io::Result<Writer<F>> {
        layout.write_meta_pages(&mut file)?;
        let mut pages = Pages {
            file,
            next: FREE_LIST,
        };
        pages.write(Kind::FreeList, &mut OpenPage::default())?;
        Ok(Writer {
            pages,
            buckets: Vec::new(),
            open: None,
        })
    }

    /// Begins a bucket, which ends the one before.
    pub fn bucket(&mut self, name: &[u8]) -> io::Result<()> {
        self.end_bucket()?;
        self.open = Some((name.to_vec(), Tree::new()));
        Ok(())
    }

    /// Adds a pair to the open bucket. Fails if the pair is too large for bbolt or the key
    /// is not greater than the previous one.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let (_, tree) = self.open.as_mut().expect("a pair belongs to a bucket");
        tree.put(&mut self.pages, 0, key, value)
    }

    /// Writes the last pages. Returns the file and its actual layout.
    pub fn end(mut self) -> io::Result<(F, Layout)> {
        self.end_bucket()?;
        self.buckets.sort_unstable();
        let mut tree = Tree::new();
        for (name, root) in &self.buckets {
            let sequence = 0_u64;
            let value = [root.to_le_bytes(), sequence.to_le_bytes()].concat();
            tree.put(&mut self.pages, IS_BUCKET, name, &value)?;
        }
        let root = tree.finish(&mut self.pages)?;
        let pages = self.pages.next;
        Ok((self.pages.file, Layout { root, pages }))
    }

    fn end_bucket(&mut self) -> io::Result<()> {
        if let Some((name, tree)) = self.open.take() {
            let root = tree.finish(&mut self.pages)?;
            self.buckets.push((name, root));
        }
        Ok(())
    }
}

/// The pages of the file, in order.
struct Pages<F> {
    file: F,
    /// The id of the next page.
    next: u64,
}

impl<F: Write> Pages<F> {
    /// Writes a page with its overflow pages, empties it, and returns its id.
    fn write(&mut self, kind: Kind, page: &mut OpenPage) -> io::Result<u64> {
        let (id, len, count) = (self.next, page.len(), page.elements.len());
        let pages = len.div_ceil(PAGE_SIZE);
        // In the file, an element gives the offset of its key relative to itself.
        for (index, element) in page.elements.iter_mut().enumerate() {
            let offset = &mut element[usize::from(kind == Kind::Leaf)];
            let to_data = ((count - index) * ELEMENT_LEN) as u32;
            *offset = (u32::from_le_bytes(*offset) + to_data).to_le_bytes();
        }
        let count = u16::try_from(count).expect("a page has room for some hundred elements");
        let overflow = u32::try_from(pages - 1).expect("a value has less than 2 GiB");
        self.file.write_all(&head(id, kind, count, overflow))?;
        self.file
            .write_all(page.elements.as_flattened().as_flattened())?;
        self.file.write_all(&page.data)?;
        self.file.write_all(&ZEROS[..pages * PAGE_SIZE - len])?;
        self.next += pages as u64;
        page.elements.clear();
        page.data.clear();
        page.data_len = 0;
        Ok(id)
    }
}

/// The bucket that is being written.
struct Tree {
    /// One page for each level, the leaf first.
    levels: Vec<OpenPage>,
    last_key: Vec<u8>,
}

impl Tree {
    fn new() -> Tree {
        Tree {
            levels: vec![OpenPage::default()],
            last_key: Vec::new(),
        }
    }

    fn put<F: Write>(
        &mut self,
        pages: &mut Pages<F>,
        flags: u32,
        key: &[u8],
        value: &[u8],
    ) -> io::Result<()> {
        self.put_key(pages, flags, key, value.len())?;
        self.levels[0].data.extend_from_slice(value);
        Ok(())
    }

    /// Adds a pair except for the bytes of its value.
    fn put_key<F: Write>(
        &mut self,
        pages: &mut Pages<F>,
        flags: u32,
        key: &[u8],
        value_len: usize,
    ) -> io::Result<()> {
        if key.len() > MAX_KEY_LEN || value_len > MAX_VALUE_LEN {
            return Err(io::Error::other("a pair is too large for the format"));
        }
        if key <= self.last_key.as_slice() {
            return Err(io::Error::other("keys are out of order"));
        }
        self.last_key.clear();
        self.last_key.extend_from_slice(key);
        if !self.levels[0].has_room(key.len() + value_len) {
            self.end_page(pages, 0)?;
        }
        let leaf = &mut self.levels[0];
        let offset = leaf.data_len as u32;
        let element = [flags, offset, key.len() as u32, value_len as u32];
        leaf.push(element, key, value_len);
        Ok(())
    }

    /// Writes the page of a level and adds it to the branch above.
    fn end_page<F: Write>(&mut self, pages: &mut Pages<F>, level: usize) -> io::Result<()> {
        let id = self.write_page(pages, level)?;
        if self.levels.len() == level + 1 {
            self.levels.push(OpenPage::default());
        }
        if !self.levels[level + 1].has_room(self.levels[level].first_key.len()) {
            self.end_page(pages, level + 1)?;
        }
        let (below, above) = self.levels.split_at_mut(level + 1);
        let (key, branch) = (&below[level].first_key, &mut above[0]);
        let offset = branch.data_len as u32;
        let element = [offset, key.len() as u32, id as u32, (id >> 32) as u32];
        branch.push(element, key, 0);
        Ok(())
    }

    fn write_page<F: Write>(&mut self, pages: &mut Pages<F>, level: usize) -> io::Result<u64> {
        let kind = if level == 0 { Kind::Leaf } else { Kind::Branch };
        pages.write(kind, &mut self.levels[level])
    }

    /// Writes the remaining pages and returns the id of the root.
    fn finish<F: Write>(mut self, pages: &mut Pages<F>) -> io::Result<u64> {
        let mut level = 0;
        while level + 1 < self.levels.len() {
            self.end_page(pages, level)?;
            level += 1;
        }
        self.write_page(pages, level)
    }
}

/// A page that is being filled.
#[derive(Default)]
struct OpenPage {
    /// Four little-endian words each. Key offsets are relative to the start of `data`.
    elements: Vec<[[u8; 4]; 4]>,
    /// Keys and values.
    data: Vec<u8>,
    /// Their length, including the values that a dry run leaves out.
    data_len: usize,
    first_key: Vec<u8>,
}

impl OpenPage {
    fn len(&self) -> usize {
        HEAD_LEN + self.elements.len() * ELEMENT_LEN + self.data_len
    }

    /// Whether another element with `data_len` bytes fits. The first always does,
    /// because it can have overflow pages.
    fn has_room(&self, data_len: usize) -> bool {
        self.elements.is_empty() || self.len() + ELEMENT_LEN + data_len <= PAGE_SIZE
    }

    #[inline]
    fn push(&mut self, element: [u32; 4], key: &[u8], value_len: usize) {
        if self.elements.is_empty() {
            key.clone_into(&mut self.first_key);
        }
        self.elements.push(element.map(u32::to_le_bytes));
        self.data.extend_from_slice(key);
        self.data_len += key.len() + value_len;
    }
}
