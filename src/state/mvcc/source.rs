//! A source yields the live keys of one state in key order. There are three sources: the current
//! revision ([`super::current`]), an old revision ([`super::history`]), and the current revision
//! with staged changes ([`super::staged`]). A key with a large value comes as a *stub*: its record
//! without the value.

use super::ReadError;
use super::counts::WholeBlocks;
use super::range::KeyRange;
use super::values::Values;

#[derive(Clone, Copy)]
pub(super) struct LiveKey<'a> {
    pub(super) key: &'a [u8],
    /// The sub-revision of the key's last change.
    pub(super) sub: u32,
    /// The key's record or stub.
    pub(super) stored: &'a [u8],
}

pub(super) trait Source<'a>: Sized {
    /// Moves to `start`. Iteration stops before `end` if given, or else at the end of the range.
    fn seek(&mut self, start: &[u8], end: Option<&[u8]>) -> Result<(), ReadError>;

    /// The next live key. The bytes stay valid until the next call.
    fn next(&mut self) -> Result<Option<LiveKey<'_>>, ReadError>;

    /// Resolves the stubs that this source yields.
    fn values(&self) -> Values<'a>;

    /// The part of `range` that the count index covers. `None` if the index cannot be used, or if
    /// reading the keys is cheaper.
    fn whole_blocks(&mut self, range: &KeyRange<'_>) -> Result<Option<WholeBlocks>, ReadError>;

    /// Defaults to [`count`]. A source can override this with a cheaper method.
    fn count(&mut self, range: &KeyRange<'_>) -> Result<i64, ReadError> {
        count(self, range)
    }
}

/// Counts the keys in `range`. The count index has the counts of the blocks of keys that are
/// entirely inside the range. The keys at both edges are read from `source`. `range` must have the
/// same end as the source's own range.
pub(super) fn count<'a>(
    source: &mut impl Source<'a>,
    range: &KeyRange<'_>,
) -> Result<i64, ReadError> {
    match source.whole_blocks(range)? {
        None => count_rows(source, range.start, None),
        Some(WholeBlocks { first, last, size }) => {
            let before = count_rows(source, range.start, Some(&first))?;
            let after = match last {
                Some(last) => count_rows(source, &last, None)?,
                None => 0,
            };
            Ok(before + size.keys + after)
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
