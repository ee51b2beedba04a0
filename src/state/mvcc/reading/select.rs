//! Applies the filters, order, limit and `keys_only` of a range request (RNG-12 to RNG-24).
//!
//! A list without filters, sorting or `keys_only` copies records without parsing them. A list with
//! a limit stops reading at the limit, and gets its count from the count index. The records of a
//! result share a few large buffers. A *stub* is a record without its large value, which is stored
//! separately.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::source::Source;
use super::values::Values;
use crate::proto::etcdserverpb::RangeRequest;
use crate::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::state::mvcc::ReadError;
use crate::state::mvcc::buffer::Buffer;
use crate::state::mvcc::range::KeyRange;
use crate::state::mvcc::rows::record::{self, Fields};
use crate::state::storage::{Column, keys};

/// The answer to a range request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeResult {
    /// Encoded `mvccpb.KeyValue`s.
    pub kvs: Vec<Bytes>,
    /// True if keys were left out because of the limit.
    pub more: bool,
    /// True if the caller stopped the read. The result then has no records and no count.
    pub is_cut: bool,
    /// The number of keys in the range, regardless of limit and filters.
    pub count: i64,
    /// The store's revision, for the header.
    pub revision: i64,
}

/// The records that a read has collected so far.
#[derive(Clone, Copy, Debug)]
pub struct RangeProgress {
    pub records: usize,
    /// The records' total size, including large values.
    pub bytes: usize,
    /// The memory that the records use. A record with a large value is held as a stub.
    pub held_bytes: usize,
}

/// Called before each record is collected. Returning `Break` aborts the read and discards its
/// records.
pub(crate) type OnProgress<'a> = dyn FnMut(RangeProgress) -> ControlFlow<()> + 'a;

/// Answers a request for one key. `stored` is `None` if the key does not exist.
pub(crate) fn select_one(
    stored: Option<Bytes>,
    values: Values<'_>,
    request: &RangeRequest,
    revision: i64,
) -> Result<RangeResult, ReadError> {
    let mut result = RangeResult {
        count: stored.is_some().into(),
        revision,
        ..RangeResult::default()
    };
    let plan = Plan::new(request);
    if let Some(mut stored) = stored
        && !request.count_only
        && plan.passes(&request.key, &stored)?
    {
        if request.keys_only {
            stored = stored.slice_ref(plan.content_of(&request.key, &stored)?);
        }
        result.kvs = plan.finish(vec![values.resolve(stored)?], values)?;
    }
    Ok(result)
}

/// Answers `request` from `source`, which the caller has chosen for the requested revision. The
/// result may contain stubs. `revision` is the store's current revision (GEN-7).
pub(crate) fn select<'s>(
    source: &mut impl Source<'s>,
    request: &RangeRequest,
    revision: i64,
    on_progress: &mut OnProgress<'_>,
) -> Result<RangeResult, ReadError> {
    let range = KeyRange::new(&request.key, &request.range_end);
    let mut result = RangeResult {
        revision,
        ..RangeResult::default()
    };
    if range.is_empty() {
        return Ok(result);
    }
    if request.count_only {
        result.count = source.count(&range)?;
        return Ok(result);
    }
    let plan = Plan::new(request);
    plan.collect(source, &range, on_progress, &mut result)?;
    result.more = plan.limit.is_some_and(|limit| result.kvs.len() > limit);
    result.kvs = plan.finish(result.kvs, source.values())?;
    Ok(result)
}

/// How to answer a request from keys that are read in ascending order.
struct Plan<'a> {
    request: &'a RangeRequest,
    /// `None`: no limit (RNG-17).
    limit: Option<usize>,
    /// `None` keeps the records in key order.
    sort: Option<Sort>,
    /// Equals `limit` if reading may stop at the limit, and is `None` if all keys must be read.
    stop_at: Option<usize>,
    has_filters: bool,
    content: Content,
}

#[derive(Clone, Copy)]
struct Sort {
    target: SortTarget,
    is_descending: bool,
}

/// How much of a record is copied.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    Whole,
    /// For a `keys_only` request: the key, revisions and version, but no lease (RNG-20).
    BeforeValue,
    /// For a `keys_only` request that sorts by value. The value is dropped after the sort, but the
    /// lease stays (RNG-20, RNG-21).
    WholeThenValueDropped,
}

impl<'a> Plan<'a> {
    fn new(request: &'a RangeRequest) -> Plan<'a> {
        let limit = usize::try_from(request.limit)
            .ok()
            .filter(|&limit| limit > 0);
        let has_filters = request.has_filters();
        let (order, target) = (request.sort_order(), request.sort_target());
        let sort = match (order, target) {
            (SortOrder::None | SortOrder::Ascend, SortTarget::Key) => None,
            _ => Some(Sort {
                target,
                is_descending: order == SortOrder::Descend,
            }),
        };
        // RNG-15: if a request has a sort target but neither a sort order nor a filter, the limit
        // is applied before sorting.
        let limit_first = order == SortOrder::None && !has_filters;
        let content = match (request.keys_only, target) {
            (false, _) => Content::Whole,
            (true, SortTarget::Value) => Content::WholeThenValueDropped,
            (true, _) => Content::BeforeValue,
        };
        Plan {
            request,
            limit,
            sort,
            stop_at: limit.filter(|_| sort.is_none() || limit_first),
            has_filters,
            content,
        }
    }

    /// Counts the range, and collects its records or stubs in key order.
    fn collect<'s>(
        &self,
        source: &mut impl Source<'s>,
        range: &KeyRange<'_>,
        on_progress: &mut OnProgress<'_>,
        result: &mut RangeResult,
    ) -> Result<(), ReadError> {
        let mut buffer = Buffer::default();
        let (mut bytes, mut held_bytes) = (0, 0);
        source.seek(range.start, None)?;
        while let Some(row) = source.next()? {
            result.count += 1;
            if !self.passes(row.key, row.stored)? {
                continue;
            }
            let content = self.content_of(row.key, row.stored)?;
            if self.stop_at == Some(result.kvs.len()) {
                // Keep one record beyond the limit, so that the caller can set `more`. Sorting may
                // move this record into the result.
                result.kvs.push(buffer.copy(content));
                let start = &keys::successor(row.key);
                result.count += source.count(&KeyRange { start, ..*range })?;
                break;
            }
            let records = result.kvs.len();
            let so_far = RangeProgress {
                records,
                bytes,
                held_bytes,
            };
            if on_progress(so_far).is_break() {
                (result.is_cut, result.count, result.kvs) = (true, 0, Vec::new());
                break;
            }
            let stored = buffer.copy(content);
            bytes += record::whole_len(&stored);
            held_bytes += stored.len() + size_of::<Bytes>();
            result.kvs.push(stored);
        }
        Ok(())
    }

    /// Applies the revision filters. Bounds are inclusive, and 0 means no bound (RNG-22).
    #[inline]
    fn passes(&self, key: &[u8], stored: &[u8]) -> Result<bool, ReadError> {
        if !self.has_filters {
            return Ok(true);
        }
        let fields = fields(key, stored)?;
        let request = self.request;
        let within = |value: i64, min: i64, max: i64| {
            (min == 0 || value >= min) && (max == 0 || value <= max)
        };
        Ok(within(
            fields.mod_revision,
            request.min_mod_revision,
            request.max_mod_revision,
        ) && within(
            fields.create_revision,
            request.min_create_revision,
            request.max_create_revision,
        ))
    }

    #[inline]
    fn content_of<'r>(&self, key: &[u8], stored: &'r [u8]) -> Result<&'r [u8], ReadError> {
        if self.content != Content::BeforeValue {
            return Ok(stored);
        }
        let fields = fields(key, stored)?;
        Ok(&fields.record[..fields.before_value])
    }

    /// Sorts, applies the limit, and drops values that only the sort needed.
    fn finish(&self, mut kvs: Vec<Bytes>, values: Values<'_>) -> Result<Vec<Bytes>, ReadError> {
        if let Some(sort) = self.sort {
            if sort.target == SortTarget::Value {
                kvs = values.resolve_all(kvs)?;
            }
            kvs = sort.apply(kvs)?;
        }
        if let Some(limit) = self.limit {
            kvs.truncate(limit);
        }
        if self.content == Content::WholeThenValueDropped {
            let mut buffer = Buffer::default();
            for kv in &mut kvs {
                let fields = fields(&[], kv)?;
                let (before, after) = (fields.before_value, fields.after_value);
                let parts = [&fields.record[..before], &fields.record[after..]];
                *kv = buffer.copy_parts(&parts);
            }
        }
        Ok(kvs)
    }
}

impl Sort {
    /// Sorts the records. Ties stay in key order (RNG-16).
    fn apply(self, kvs: Vec<Bytes>) -> Result<Vec<Bytes>, ReadError> {
        let mut keyed = Vec::with_capacity(kvs.len());
        for kv in kvs {
            let fields = fields(&[], &kv)?;
            let key = match self.target {
                SortTarget::Key => SortKey::Bytes(kv.slice_ref(fields.key)),
                SortTarget::Value => SortKey::Bytes(kv.slice_ref(fields.value)),
                SortTarget::Version => SortKey::Number(fields.version),
                SortTarget::Create => SortKey::Number(fields.create_revision),
                SortTarget::Mod => SortKey::Number(fields.mod_revision),
            };
            keyed.push((key, kv));
        }
        keyed.sort_by(|(a, _), (b, _)| {
            let ordering = a.cmp(b);
            if self.is_descending {
                ordering.reverse()
            } else {
                ordering
            }
        });
        Ok(keyed.into_iter().map(|(_, kv)| kv).collect())
    }
}

/// The field by which a record is sorted. All records of one request use the same variant.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum SortKey {
    Number(i64),
    Bytes(Bytes),
}

/// Parses a record. `key` is used only in the error message, and may be empty if it is unknown.
fn fields<'r>(key: &[u8], record: &'r [u8]) -> Result<Fields<'r>, ReadError> {
    Ok(record::parse_in(Column::Current, key, record)?)
}
