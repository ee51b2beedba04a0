//! Answers queries for the size of a prefix and of its children.
//!
//! Live sizes come from [`counts`](super::counts), and old versions from
//! [`history_sizes`](super::history_sizes). Both indexes may be a few changes behind the RocksDB
//! snapshot that a query reads. The missing changes are read from the log (the store's `Log`
//! column).

use bytes::Bytes;
use parking_lot::RwLockReadGuard;

use super::size::{self, LogExtent};
use crate::proto::etcdserverpb::ResponseHeader;
use crate::proto::space::{Child, ChildrenRequest, ChildrenResponse, Usage, UsageResponse};
use crate::state::mvcc::range::{DisjointRanges, KeyRange, prefix_range};
use crate::state::mvcc::rows::record::current_row;
use crate::state::mvcc::shared::{Committed, Shared};
use crate::state::storage::{Column, Columns, Rows, StorageError, keys};

/// A query seeks twice in each segment of the history index. With this many segments, the query
/// takes less than a millisecond. There are more segments only while merging falls behind.
const QUICK_SEGMENTS: usize = if cfg!(test) { 2 } else { 32 };

/// Each child needs a seek and reads up to two blocks of keys, so a full page takes about 50 ms.
const MAX_CHILDREN: i64 = 1000;
const DEFAULT_CHILDREN: i64 = 100;

/// Keeps a page of long keys below the 4 MB that gRPC clients accept by default.
const MAX_PAGE_KEY_BYTES: usize = 512 << 10;

/// A RocksDB snapshot, and the size indexes as they were just before the snapshot was taken.
pub(crate) struct UsageReader<'a> {
    committed: &'a Committed,
    columns: Columns<'a>,
    revision: i64,
}

impl UsageReader<'_> {
    /// Calls `read` with a snapshot that contains every row that the indexes refer to.
    pub(crate) fn run<T>(
        shared: &Shared,
        read: impl Fn(UsageReader<'_>) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        loop {
            if let Some(result) = Self::attempt(shared, shared.sweep_commit.read(), &read)? {
                return Ok(result);
            }
        }
    }

    /// Like [`UsageReader::run`], but returns `None` if measuring one prefix could take long.
    pub(crate) fn run_if_quick<T>(
        shared: &Shared,
        read: impl Fn(UsageReader<'_>) -> Result<T, StorageError>,
    ) -> Result<Option<T>, StorageError> {
        let is_quick = shared.load().history.segment_count() <= QUICK_SEGMENTS;
        match shared.sweep_commit.try_read() {
            Some(no_sweep) if is_quick => Self::attempt(shared, no_sweep, read),
            _ => Ok(None),
        }
    }

    /// Returns `None` if a compaction has begun meanwhile and may have removed rows.
    fn attempt<T>(
        shared: &Shared,
        no_sweep: RwLockReadGuard<'_, ()>,
        read: impl Fn(UsageReader<'_>) -> Result<T, StorageError>,
    ) -> Result<Option<T>, StorageError> {
        let committed = shared.load();
        let snapshot = committed.generation.snapshot_with_log();
        drop(no_sweep);
        // A compaction publishes its revision before it removes any rows.
        if shared.load().compacted_revision != committed.compacted_revision {
            return Ok(None);
        }
        let revision = current_row::read_revision(snapshot.columns())?;
        shared.raise_viewed_revision(revision);
        let reader = UsageReader {
            committed: &committed,
            columns: snapshot.columns(),
            revision,
        };
        read(reader).map(Some)
    }

    pub(crate) fn usage(&self, prefix: &[u8]) -> Result<UsageResponse, StorageError> {
        Ok(UsageResponse {
            header: self.header(),
            usage: self.measure(&[prefix_range(prefix)])?.pop(),
            growth: None,
            compact_revision: self.committed.compacted_revision.max(0),
        })
    }

    pub(crate) fn children(
        &self,
        request: &ChildrenRequest,
    ) -> Result<ChildrenResponse, StorageError> {
        let mut page = self.find_children(request)?;
        let range = |child: &Child| match child.is_prefix {
            true => prefix_range(&child.key),
            false => (child.key.to_vec(), Vec::new()),
        };
        let ranges: Vec<_> = page.children.iter().map(range).collect();
        for (child, usage) in page.children.iter_mut().zip(self.measure(&ranges)?) {
            child.usage = Some(usage);
        }
        // Drop empty children. They come from `Deleted` rows that a compaction has yet to remove.
        let unused = Some(Usage::default());
        page.children.retain(|child| child.usage != unused);
        Ok(page)
    }

    /// Lists one page of children without measuring them. Reads only the first key of each child.
    fn find_children(&self, request: &ChildrenRequest) -> Result<ChildrenResponse, StorageError> {
        let limit = match request.limit {
            ..=0 => DEFAULT_CHILDREN,
            limit => limit.min(MAX_CHILDREN),
        };
        let (first, end) = prefix_range(&request.prefix);
        let range = KeyRange::new(&first, &end);
        let mut live = self.columns.rows(Column::Current, range.bounds());
        let mut deleted = self.columns.rows(Column::Deleted, range.deleted_bounds());
        let mut page = ChildrenResponse {
            header: self.header(),
            ..ChildrenResponse::default()
        };
        let (mut from, mut key_bytes) = (Some(range.start.max(&request.start).to_vec()), 0);
        while let Some(start) = from {
            let is_first = page.children.is_empty();
            let mut next = advance(&mut live, &start, is_first)?;
            if request.include_deleted
                && let Some(row_key) =
                    advance(&mut deleted, &keys::deleted_by_key(&start), is_first)?
            {
                let key = keys::parse_deleted_by_key(row_key)?;
                next = Some(next.map_or(key, |live| live.min(key)));
            }
            let Some(child) = next.map(|key| child_of(key, request)) else {
                break;
            };
            if page.children.len() as i64 == limit || key_bytes > MAX_PAGE_KEY_BYTES {
                page.next = child.key;
                break;
            }
            from = match child.is_prefix {
                true => keys::prefix_end(&child.key),
                false => Some(keys::successor(&child.key)),
            };
            key_bytes += child.key.len();
            page.children.push(child);
        }
        Ok(page)
    }

    /// Measures each range, given as a `key` and a `range_end`. The ranges must ascend and not
    /// overlap.
    pub(crate) fn measure(
        &self,
        ranges: &[(Vec<u8>, Vec<u8>)],
    ) -> Result<Vec<Usage>, StorageError> {
        let (counts, history) = (&self.committed.counts, &self.committed.history);
        let compacted = self.committed.compacted_revision;
        let ranges = ranges.iter().map(|(key, end)| KeyRange::new(key, end));
        let live = ranges.clone().map(|it| counts.measure(self.columns, &it));
        let mut live = live.collect::<Result<Vec<_>, _>>()?;
        let ranges = DisjointRanges::new(ranges);
        let mut old = history.measure(self.columns, &ranges, compacted)?;

        let history_revision = history.revision.max(compacted);
        let revisions = (history_revision.min(counts.bytes_revision()), self.revision);
        let is_whole = size::visit_log(
            self.columns,
            revisions,
            LogExtent::AtMost(u64::MAX),
            |change| {
                let Some(range) = ranges.position(change.key) else {
                    return Ok(());
                };
                // The count index supplied the sizes of the key blocks that are entirely inside the
                // range, and it may lack this change. Keys outside those blocks were read from the
                // snapshot, and need no correction.
                if let (size, Some(blocks)) = &mut live[range]
                    && change.at.main > counts.bytes_revision()
                    && blocks.contains(change.key)
                {
                    *size += change.growth();
                }
                if change.at.main > history_revision {
                    old[range] += change.old_versions().sum();
                }
                Ok(())
            },
        )?;
        if !is_whole {
            let (after, problem) = (keys::log(revisions.0, 0), "a later row is missing");
            return Err(StorageError::corrupt(Column::Log, &after, problem));
        }
        let usages = live.iter().zip(old).map(|((live, _), old)| Usage {
            keys: live.keys,
            bytes: live.bytes,
            history_versions: old.keys,
            history_bytes: old.bytes,
        });
        Ok(usages.collect())
    }

    fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader {
            revision: self.revision,
            ..ResponseHeader::default()
        })
    }
}

/// Returns the first row key `>= start`. Does not seek if the iterator is already there, because
/// the seek would have to skip the same RocksDB tombstones again.
fn advance<'r>(
    rows: &'r mut Rows<'_>,
    start: &[u8],
    is_new: bool,
) -> Result<Option<&'r [u8]>, StorageError> {
    if is_new || rows.row()?.is_some_and(|(key, _)| key < start) {
        rows.seek(start);
    }
    Ok(rows.row()?.map(|(key, _)| key))
}

/// The child of the requested prefix that contains `key`.
fn child_of(key: &[u8], request: &ChildrenRequest) -> Child {
    let separator = match &request.separator[..] {
        [] => b"/",
        separator => separator,
    };
    let mut parts = key[request.prefix.len()..].windows(separator.len());
    let found = parts.position(|part| part == separator);
    let len = found.map_or(key.len(), |at| request.prefix.len() + at + separator.len());
    Child {
        key: Bytes::copy_from_slice(&key[..len]),
        is_prefix: found.is_some(),
        ..Child::default()
    }
}
