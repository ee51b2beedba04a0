//! Collects, writes and reads one sorted run.
//!
//! A run has two sections: the fixed-size heads of all its rows, and then their values. A reader
//! that needs only the heads skips most of the run.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;

use bytes::Buf as _;

use super::RowHead;

/// The encoded size of a head: main (8 bytes), sub (4), summary (8) and value length (4).
const HEAD_LEN: usize = 24;

/// Rows in memory, in any order.
#[derive(Default)]
pub(super) struct RunBuffer {
    /// Each row's head and its place in `values`.
    rows: Vec<(RowHead, Range<u32>)>,
    values: Vec<u8>,
}

impl RunBuffer {
    #[inline]
    pub(super) fn push(&mut self, head: RowHead, value: &[u8]) {
        self.values.extend_from_slice(value);
        let end = u32::try_from(self.values.len()).expect("a buffer is smaller than 4 GiB");
        self.rows.push((head, end - value.len() as u32..end));
    }

    pub(super) fn append(&mut self, other: &RunBuffer) {
        for (head, place) in &other.rows {
            self.push(*head, other.value(place));
        }
    }

    pub(super) fn byte_size(&self) -> usize {
        self.values.len() + size_of_val(self.rows.as_slice())
    }

    pub(super) fn clear(&mut self) {
        self.rows.clear();
        self.values.clear();
    }

    /// Writes both sections and returns their lengths.
    pub(super) fn write_run(&mut self, out: &mut impl Write) -> io::Result<[u64; 2]> {
        self.sort();
        self.write_heads(out)?;
        self.write_values(out)?;
        Ok(self.section_lens().map(|len| len as u64))
    }

    /// Returns both sections.
    pub(super) fn into_run(mut self) -> [Vec<u8>; 2] {
        self.sort();
        let [mut heads, mut values] = self.section_lens().map(Vec::with_capacity);
        self.write_heads(&mut heads)
            .and_then(|()| self.write_values(&mut values))
            .expect("writing to a vector cannot fail");
        [heads, values]
    }

    /// Discards the quarter of the rows with the highest revisions, and returns the lowest of
    /// those revisions. A single row is kept, so that each pass makes progress.
    pub(super) fn drop_highest(&mut self) -> Option<u128> {
        self.sort();
        let kept = (self.rows.len() * 3 / 4).max(1);
        let lowest_dropped = self.rows.get(kept)?.0.order();
        self.rows.truncate(kept);
        self.rows.sort_unstable_by_key(|(_, place)| place.start);
        let mut end = 0;
        for (_, place) in &mut self.rows {
            let from = place.start as usize..place.end as usize;
            self.values.copy_within(from, end as usize);
            *place = end..end + (place.end - place.start);
            end = place.end;
        }
        self.values.truncate(end as usize);
        Some(lowest_dropped)
    }

    fn sort(&mut self) {
        self.rows.sort_unstable_by_key(|(head, _)| head.order());
    }

    fn value(&self, place: &Range<u32>) -> &[u8] {
        &self.values[place.start as usize..place.end as usize]
    }

    fn section_lens(&self) -> [usize; 2] {
        [self.rows.len() * HEAD_LEN, self.values.len()]
    }

    fn write_heads(&self, out: &mut impl Write) -> io::Result<()> {
        self.rows.iter().try_for_each(|(head, place)| {
            out.write_all(&head.main.to_le_bytes())?;
            out.write_all(&head.sub.to_le_bytes())?;
            out.write_all(&head.summary.to_le_bytes())?;
            out.write_all(&(place.end - place.start).to_le_bytes())
        })
    }

    fn write_values(&self, out: &mut impl Write) -> io::Result<()> {
        let mut places = self.rows.iter().map(|(_, place)| place);
        places.try_for_each(|place| out.write_all(self.value(place)))
    }
}

/// Reads the heads or the values of one run, without copying them out of its buffer.
#[derive(Default)]
pub(super) struct Section<'a> {
    /// `None` if the buffer holds the whole section.
    file: Option<&'a File>,
    /// The byte range that has not been consumed yet. In `buffer`, it starts at `position`.
    rest: Range<u64>,
    buffer: Cow<'a, [u8]>,
    position: usize,
    io_bytes: usize,
}

impl<'a> Section<'a> {
    pub(super) fn in_file(file: Option<&'a File>, place: Range<u64>, io_bytes: usize) -> Self {
        Section {
            file,
            rest: place,
            io_bytes,
            ..Section::default()
        }
    }

    pub(super) fn in_memory(bytes: &'a [u8]) -> Self {
        Section {
            rest: 0..bytes.len() as u64,
            buffer: bytes.into(),
            ..Section::default()
        }
    }

    /// The next head and the length of its value.
    #[inline]
    pub(super) fn take_head(&mut self) -> io::Result<Option<(RowHead, usize)>> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let mut bytes = self.take(HEAD_LEN)?;
        let head = RowHead {
            main: bytes.get_i64_le(),
            sub: bytes.get_u32_le(),
            summary: bytes.get_u64_le(),
        };
        Ok(Some((head, bytes.get_u32_le() as usize)))
    }

    #[inline]
    pub(super) fn take(&mut self, len: usize) -> io::Result<&[u8]> {
        if self.position + len > self.buffer.len() {
            self.fill(len)?;
        }
        self.position += len;
        self.rest.start += len as u64;
        Ok(&self.buffer[self.position - len..self.position])
    }

    #[cold]
    fn fill(&mut self, min_len: usize) -> io::Result<()> {
        let left = (self.rest.end - self.rest.start) as usize;
        let file = self.file.filter(|_| min_len <= left);
        let file = file.ok_or(io::ErrorKind::UnexpectedEof)?;
        let buffer = self.buffer.to_mut();
        buffer.resize(self.io_bytes.clamp(min_len, left), 0);
        buffer.shrink_to(self.io_bytes);
        self.position = 0;
        file.read_exact_at(buffer, self.rest.start)
    }
}
