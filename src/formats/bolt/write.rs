//! Writes a bbolt file sequentially, without seeking.
//!
//! Buckets are written one after another, each in key order, so only one page for each level of the
//! tree is in memory. The meta pages come first in the file, but they contain the [`Layout`], which
//! is known only after all other pages are written. A dry run therefore computes the layout in
//! advance, from the keys and the lengths of the values.

use std::io::{self, Write};

use super::meta::Meta;
use super::page::{ELEMENT_LEN, HEAD_LEN, IS_BUCKET, PageKind, head};

/// bbolt's page size on nearly all machines. Machines with another page size can read the file too.
const PAGE_SIZE: usize = 4096;

static ZEROS: [u8; PAGE_SIZE] = [0; PAGE_SIZE];

const FREE_LIST: u64 = 2;

/// Limits of bbolt.
const MAX_KEY_LEN: usize = 32768;
const MAX_VALUE_LEN: usize = (1 << 31) - 2;

/// The size of a file and the id of its root page.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Layout {
    root: u64,
    pages: u64,
}

impl Layout {
    pub fn byte_size(self) -> u64 {
        self.pages * PAGE_SIZE as u64
    }
}

/// Writes a bbolt file to `F`, which should be buffered. It does not sync the file. After an error
/// the file is unusable.
pub struct BoltWriter<F> {
    file: F,
    next_page: u64,
    /// Name and root page of each finished bucket.
    buckets: Vec<(Vec<u8>, u64)>,
    /// One page for each level of the current bucket's tree, the leaf first.
    levels: Vec<OpenPage>,
    last_key: Vec<u8>,
}

impl BoltWriter<io::Sink> {
    /// A writer that only computes the layout.
    pub fn dry_run() -> Self {
        BoltWriter::new(io::sink(), Layout::default()).expect("a sink cannot fail")
    }

    /// Like [`BoltWriter::put`], but takes the value's length instead of the value, and does not
    /// check the order of the keys.
    pub fn reserve(&mut self, key: &[u8], value_len: usize) -> io::Result<()> {
        self.add_element(0, key, value_len)
    }
}

impl<F: Write> BoltWriter<F> {
    /// Begins a file. `layout` must come from a dry run over the pairs that will be written.
    pub fn new(mut file: F, layout: Layout) -> io::Result<BoltWriter<F>> {
        for id in 0..2 {
            let meta = Meta {
                page_size: PAGE_SIZE as u32,
                root: layout.root,
                free_list: FREE_LIST,
                pages: layout.pages,
                transaction: id,
            };
            let meta = meta.encode(id);
            file.write_all(&meta)?;
            file.write_all(&ZEROS[meta.len()..])?;
        }
        file.write_all(&head(FREE_LIST, PageKind::FreeList, 0, 0))?;
        file.write_all(&ZEROS[HEAD_LEN..])?;
        Ok(BoltWriter {
            file,
            next_page: FREE_LIST + 1,
            buckets: Vec::new(),
            levels: vec![OpenPage::default()],
            last_key: Vec::new(),
        })
    }

    /// Adds a pair to the current bucket. Fails if the pair is too large for bbolt or the key
    /// is not greater than the previous one.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.put_flagged(0, key, value)
    }

    /// Ends the current bucket and gives it its name. Later pairs go into a new bucket.
    pub fn end_bucket(&mut self, name: &[u8]) -> io::Result<()> {
        let root = self.end_tree()?;
        self.buckets.push((name.to_vec(), root));
        Ok(())
    }

    /// Writes the list of buckets. Returns the file and its actual layout.
    pub fn finish(mut self) -> io::Result<(F, Layout)> {
        let is_ended = self.levels[0].elements.is_empty();
        assert!(is_ended, "the last bucket was not ended");
        self.buckets.sort_unstable();
        for (name, root) in std::mem::take(&mut self.buckets) {
            let sequence = 0_u64;
            let value = [root.to_le_bytes(), sequence.to_le_bytes()].concat();
            self.put_flagged(IS_BUCKET, &name, &value)?;
        }
        let root = self.end_tree()?;
        let pages = self.next_page;
        Ok((self.file, Layout { root, pages }))
    }

    fn put_flagged(&mut self, flags: u32, key: &[u8], value: &[u8]) -> io::Result<()> {
        if key <= self.last_key.as_slice() {
            return Err(io::Error::other("keys are out of order"));
        }
        key.clone_into(&mut self.last_key);
        self.add_element(flags, key, value.len())?;
        self.levels[0].data.extend_from_slice(key);
        self.levels[0].data.extend_from_slice(value);
        Ok(())
    }

    /// Makes room for a pair in the open leaf. The caller appends the key and the value.
    #[inline]
    fn add_element(&mut self, flags: u32, key: &[u8], value_len: usize) -> io::Result<()> {
        if key.len() > MAX_KEY_LEN || value_len > MAX_VALUE_LEN {
            return Err(io::Error::other("a key or value is too large for bbolt"));
        }
        if !self.levels[0].has_room(key.len() + value_len) {
            self.end_page(0)?;
        }
        let leaf = &mut self.levels[0];
        let offset = leaf.data_len as u32;
        let element = [flags, offset, key.len() as u32, value_len as u32];
        leaf.push(element, key, value_len);
        Ok(())
    }

    /// Writes the remaining pages of the current tree and returns the id of its root.
    fn end_tree(&mut self) -> io::Result<u64> {
        let mut level = 0;
        while level + 1 < self.levels.len() {
            // The last child joins its parent even if that is full. In a new branch it would be the
            // only child, and bbolt would panic when it rebalances it (`node.go`).
            let id = self.write_page(level)?;
            self.add_to_parent(level, id);
            level += 1;
        }
        let root = self.write_page(level)?;
        self.levels.truncate(1);
        self.last_key.clear();
        Ok(root)
    }

    /// Writes the open page at `level`, and adds a pointer to it to the parent branch page.
    fn end_page(&mut self, level: usize) -> io::Result<()> {
        let id = self.write_page(level)?;
        if self.levels.len() == level + 1 {
            self.levels.push(OpenPage::default());
        }
        // A branch takes two children even if their keys need overflow pages. Otherwise no level
        // would be smaller than the one below it, and the tree would grow without end.
        let parent = &self.levels[level + 1];
        if parent.elements.len() >= 2 && !parent.has_room(self.levels[level].first_key.len()) {
            self.end_page(level + 1)?;
        }
        self.add_to_parent(level, id);
        Ok(())
    }

    /// Adds the page `id`, which was just written at `level`, to the open branch above it.
    fn add_to_parent(&mut self, level: usize, id: u64) {
        let (below, above) = self.levels.split_at_mut(level + 1);
        let (key, branch) = (&below[level].first_key, &mut above[0]);
        let offset = branch.data_len as u32;
        let element = [offset, key.len() as u32, id as u32, (id >> 32) as u32];
        branch.push(element, key, 0);
        branch.data.extend_from_slice(key);
    }

    /// Writes the open page at `level` with its overflow pages, clears it, and returns its page id.
    fn write_page(&mut self, level: usize) -> io::Result<u64> {
        let kind = match level {
            0 => PageKind::Leaf,
            _ => PageKind::Branch,
        };
        let (file, page) = (&mut self.file, &mut self.levels[level]);
        let (id, len, count) = (self.next_page, page.len(), page.elements.len());
        debug_assert!(kind == PageKind::Leaf || count >= 2);
        let pages = len.div_ceil(PAGE_SIZE);
        // In the file, a key's offset is relative to the start of the key's element.
        for (index, element) in page.elements.iter_mut().enumerate() {
            let offset = &mut element[usize::from(kind == PageKind::Leaf)];
            let to_data = ((count - index) * ELEMENT_LEN) as u32;
            *offset = (u32::from_le_bytes(*offset) + to_data).to_le_bytes();
        }
        let count = u16::try_from(count).expect("a page has at most a few hundred elements");
        let overflow = u32::try_from(pages - 1).expect("a value has less than 2 GiB");
        file.write_all(&head(id, kind, count, overflow))?;
        file.write_all(page.elements.as_flattened().as_flattened())?;
        file.write_all(&page.data)?;
        file.write_all(&ZEROS[..pages * PAGE_SIZE - len])?;
        self.next_page += pages as u64;
        page.elements.clear();
        page.data.clear();
        page.data_len = 0;
        Ok(id)
    }
}

/// A page that is being filled.
#[derive(Default)]
struct OpenPage {
    /// Each element is four little-endian words. Key offsets are relative to the start of `data`.
    elements: Vec<[[u8; 4]; 4]>,
    /// Keys and values.
    data: Vec<u8>,
    /// The length of `data`, including the pairs that a dry run leaves out.
    data_len: usize,
    first_key: Vec<u8>,
}

impl OpenPage {
    fn len(&self) -> usize {
        HEAD_LEN + self.elements.len() * ELEMENT_LEN + self.data_len
    }

    /// Whether another element with `data_len` bytes fits. An empty page accepts an element of any
    /// size, by using overflow pages.
    fn has_room(&self, data_len: usize) -> bool {
        self.elements.is_empty() || self.len() + ELEMENT_LEN + data_len <= PAGE_SIZE
    }

    #[inline]
    fn push(&mut self, element: [u32; 4], key: &[u8], value_len: usize) {
        if self.elements.is_empty() {
            key.clone_into(&mut self.first_key);
        }
        self.elements.push(element.map(u32::to_le_bytes));
        self.data_len += key.len() + value_len;
    }
}
