//! What a range is answered from: a state of the key space that can be read in
//! key order. Four implementations: the present ([`super::current`]), one key of
//! it ([`super::single`]), an older revision ([`super::history`]), and the present
//! with a command's own changes ([`super::staged`]).

use super::ReadError;
use super::counts::WholeBlocks;
use super::range::KeyRange;
use super::values::Values;

/// A live key as the source shows it.
#[derive(Clone, Copy)]
pub(super) struct LiveKey<'a> {
    pub(super) key: &'a [u8],
    /// The sub-revision of the key's last change.
    pub(super) sub: u32,
    /// Its record, or the stub of it.
    pub(super) stored: &'a [u8],
}

pub(super) trait Source<'a>: Sized {
    /// Starts over, with the keys from `start` on: below `end`, or to the end of
    /// the range the source was made for.
    fn seek(&mut self, start: &[u8], end: Option<&[u8]>) -> Result<(), ReadError>;

    /// The next live key. The bytes stay valid until the next call.
    fn next(&mut self) -> Result<Option<LiveKey<'_>>, ReadError>;

    /// Where the large values of its rows are.
    fn values(&self) -> Values<'a>;

    /// The number of keys in the largest part of the range that can be told
    /// without reading it; `None` when reading is the cheaper or the only way.
    fn whole_blocks(&mut self, range: &KeyRange<'_>) -> Result<Option<WholeBlocks>, ReadError>;

    /// Like [`count`]; a source may know a cheaper way.
    fn count(&mut self, range: &KeyRange<'_>) -> Result<i64, ReadError> {
        count(self, range)
    }
}

/// Counts the keys from the start of `range`, which has the same end as the
/// source: whole blocks from the index, the edges by reading them.
pub(super) fn count<'a>(
    source: &mut impl Source<'a>,
    range: &KeyRange<'_>,
) -> Result<i64, ReadError> {
    match source.whole_blocks(range)? {
        None => count_rows(source, range.start, None),
        Some(WholeBlocks { first, last, keys }) => {
            let before = count_rows(source, range.start, Some(&first))?;
            let after = match last {
                Some(last) => count_rows(source, &last, None)?,
                None => 0,
            };
            Ok(before + keys + after)
        }
    }
}

pub(super) fn count_rows<'a>(
    source: &mut impl Source<'a>,
    start: &[u8],
    end: Option<&[u8]>,
) -> Result<i64, ReadError> {
    source.seek(start, end)?;
    let mut count = 0;
    while source.next()?.is_some() {
        count += 1;
    }
    Ok(count)
}
