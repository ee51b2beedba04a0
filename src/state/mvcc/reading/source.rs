//! A source yields the live keys of one state in key order. There are three sources: the current
//! revision ([`super::current`]), an old revision ([`super::history`]), and the current revision
//! with staged changes ([`crate::state::mvcc::writing::staged`]). A key with a large value comes as
//! a *stub*: its record without the value.

use super::values::Values;
use crate::state::mvcc::ReadError;
use crate::state::mvcc::indexes::counts::{Counts, WholeBlocks};
use crate::state::mvcc::range::KeyRange;

#[derive(Clone, Copy)]
pub(crate) struct LiveKey<'a> {
    pub(crate) key: &'a [u8],
    /// The sub-revision of the key's last change.
    pub(crate) sub: u32,
    /// The key's record or stub.
    pub(crate) stored: &'a [u8],
}

pub(crate) trait Source<'a>: Sized {
    /// Moves to `start`. Iteration stops before `end` if given, or else at the end of the range.
    fn seek(&mut self, start: &[u8], end: Option<&[u8]>) -> Result<(), ReadError>;

    /// The next live key. The bytes stay valid until the next call.
    fn next(&mut self) -> Result<Option<LiveKey<'_>>, ReadError>;

    /// Like [`Source::next`], for a caller that only counts. Returns false at the end.
    fn skip(&mut self) -> Result<bool, ReadError> {
        Ok(self.next()?.is_some())
    }

    /// Says that the caller may stop after this many more keys. It holds until the next seek.
    fn limit_read_ahead(&mut self, _keys: usize) {}

    /// Resolves the stubs that this source yields.
    fn values(&self) -> Values<'a>;

    /// A count index of some recent revision. Its blocks divide the keys into short runs.
    fn counts(&self) -> &'a Counts;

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
pub(crate) fn count<'a>(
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
    while source.skip()? {
        count += 1;
    }
    Ok(count)
}
