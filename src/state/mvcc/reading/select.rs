//! Applies the filters, order, limit and `keys_only` of a range request (RNG-12 to RNG-24).
//!
//! A read holds only what it returns, and stops as early as its order allows:
//!
//! | order | with a limit, it reads |
//! |---|---|
//! | ascending by key | forwards, up to the limit |
//! | descending by key | the blocks of the count index backwards, up to the limit |
//! | any other | the whole range, and keeps the best records in a [`Ranking`] |
//!
//! A read that stops early gets its count from the count index. A list without filters, sorting or
//! `keys_only` copies records without parsing them, into a few large buffers. A *stub* is a record
//! without its large value, which is stored separately.

use std::borrow::Cow;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::ranking::{Ranking, Sort};
use super::source::{LiveKey, Source};
use super::values::{Values, Whole};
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

impl RangeProgress {
    pub(crate) const NONE: RangeProgress = RangeProgress {
        records: 0,
        bytes: 0,
        held_bytes: 0,
    };

    /// One record or stub.
    pub(super) fn of(stored: &[u8]) -> RangeProgress {
        RangeProgress {
            records: 1,
            bytes: record::whole_len(stored),
            held_bytes: stored.len() + size_of::<Bytes>(),
        }
    }

    pub(crate) fn plus(self, other: RangeProgress) -> RangeProgress {
        RangeProgress {
            records: self.records + other.records,
            bytes: self.bytes + other.bytes,
            held_bytes: self.held_bytes + other.held_bytes,
        }
    }
}

/// Called before each key is examined. Returning `Break` aborts the read and discards its
/// records.
pub(crate) type OnProgress<'a> = dyn FnMut(RangeProgress) -> ControlFlow<()> + 'a;

/// Answers a request for one key. `stored` is `None` if the key does not exist. The result may
/// contain a stub.
pub(crate) fn select_one(
    stored: Option<Bytes>,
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
            stored = without_value(&request.key, &stored)?.into_owned().into();
        }
        result.kvs = vec![stored];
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
    let mut selection = Selection::new(&plan, source.values(), on_progress);
    let count = match plan.direction {
        Direction::Forwards => selection.read_forwards(source, &range)?,
        Direction::Backwards => selection.read_backwards(source, &range)?,
    };
    let Some(count) = count else {
        result.is_cut = true;
        return Ok(result);
    };
    let records = selection.into_records();
    result.count = count;
    result.more = plan.limit.is_some_and(|limit| records.len() > limit);
    result.kvs = plan.finish(records)?;
    Ok(result)
}

/// How to answer a request.
struct Plan<'a> {
    request: &'a RangeRequest,
    /// `None`: no limit (RNG-17).
    limit: Option<usize>,
    /// `None` keeps the records in key order.
    sort: Option<Sort>,
    direction: Direction,
    /// Equals `limit` if reading forwards may stop at the limit. Otherwise it is `None`.
    stop_at: Option<usize>,
    has_filters: bool,
    content: Content,
}

#[derive(Clone, Copy)]
enum Direction {
    Forwards,
    Backwards,
}

/// How much of a record is copied.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    Whole,
    /// For a `keys_only` request.
    WithoutValue,
    /// For a `keys_only` request that sorts by value. The value is dropped after the sort (RNG-21).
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
            (true, _) => Content::WithoutValue,
        };
        let direction = match (order, target, limit) {
            (SortOrder::Descend, SortTarget::Key, Some(_)) => Direction::Backwards,
            _ => Direction::Forwards,
        };
        Plan {
            request,
            limit,
            sort,
            direction,
            stop_at: limit.filter(|_| sort.is_none() || limit_first),
            has_filters,
            content,
        }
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
    fn content_of<'r>(&self, key: &[u8], stored: &'r [u8]) -> Result<Cow<'r, [u8]>, ReadError> {
        match self.content {
            Content::WithoutValue => without_value(key, stored),
            Content::Whole | Content::WholeThenValueDropped => Ok(Cow::Borrowed(stored)),
        }
    }

    /// Applies the limit, and drops values that only the sort needed.
    fn finish(&self, mut kvs: Vec<Bytes>) -> Result<Vec<Bytes>, ReadError> {
        if let Some(limit) = self.limit {
            kvs.truncate(limit);
        }
        if self.content == Content::WholeThenValueDropped {
            let mut buffer = Buffer::default();
            for kv in &mut kvs {
                *kv = buffer.copy(&without_value(&[], kv)?);
            }
        }
        Ok(kvs)
    }
}

/// The records that a read has collected. It keeps one record beyond the limit, so that the caller
/// can set `more`.
struct Selection<'a, 'p> {
    plan: &'a Plan<'a>,
    values: Values<'a>,
    on_progress: &'a mut OnProgress<'p>,
    /// Holds the records if the plan sorts them. Otherwise they are in `records`.
    ranking: Option<Ranking>,
    records: Vec<Bytes>,
    buffer: Buffer,
    so_far: RangeProgress,
}

impl<'a, 'p> Selection<'a, 'p> {
    fn new(plan: &'a Plan<'a>, values: Values<'a>, on_progress: &'a mut OnProgress<'p>) -> Self {
        let capacity = plan.limit.map(|limit| limit.saturating_add(1));
        Selection {
            plan,
            values,
            on_progress,
            ranking: plan.sort.map(|sort| Ranking::new(sort, capacity)),
            records: Vec::new(),
            buffer: Buffer::default(),
            so_far: RangeProgress::NONE,
        }
    }

    /// Returns the number of keys in the range, or `None` if the caller has stopped the read.
    fn read_forwards<'s>(
        &mut self,
        source: &mut impl Source<'s>,
        range: &KeyRange<'_>,
    ) -> Result<Option<i64>, ReadError> {
        let mut count = 0;
        source.seek(range.start, None)?;
        loop {
            if let Some(limit) = self.plan.stop_at {
                source.limit_read_ahead((limit - self.so_far.records).saturating_add(1));
            }
            let Some(row) = source.next()? else {
                return Ok(Some(count));
            };
            count += 1;
            let is_wanted = self.plan.passes(row.key, row.stored)?;
            if is_wanted && self.plan.stop_at == Some(self.so_far.records) {
                self.add(row)?;
                let start = &keys::successor(row.key);
                return Ok(Some(count + source.count(&KeyRange { start, ..*range })?));
            }
            if (self.on_progress)(self.so_far).is_break() {
                return Ok(None);
            }
            if is_wanted {
                self.add(row)?;
            }
        }
    }

    /// Like [`Selection::read_forwards`], but begins with the range's last block. Each block is read
    /// forwards, because only forward moves can jump over dead rows.
    fn read_backwards<'s>(
        &mut self,
        source: &mut impl Source<'s>,
        range: &KeyRange<'_>,
    ) -> Result<Option<i64>, ReadError> {
        let counts = source.counts();
        let upper_bound = range.upper_bound();
        let mut end = upper_bound.as_deref();
        let mut count = 0;
        loop {
            let start = counts.fence_below(end).max(range.start);
            source.seek(start, end)?;
            while let Some(row) = source.next()? {
                count += 1;
                if (self.on_progress)(self.so_far).is_break() {
                    return Ok(None);
                }
                if self.plan.passes(row.key, row.stored)? {
                    self.add(row)?;
                }
            }
            if start == range.start {
                return Ok(Some(count));
            }
            if Some(self.so_far.records) > self.plan.limit {
                return source.count(range).map(Some);
            }
            end = Some(start);
        }
    }

    #[inline]
    fn add(&mut self, row: LiveKey<'_>) -> Result<(), ReadError> {
        let Some(ranking) = &mut self.ranking else {
            let stored = self
                .buffer
                .copy(&self.plan.content_of(row.key, row.stored)?);
            self.so_far = self.so_far.plus(RangeProgress::of(&stored));
            self.records.push(stored);
            return Ok(());
        };
        let stored = match self.plan.request.sort_target() {
            SortTarget::Value => self.values.whole(row.stored)?,
            _ => Whole::Borrowed(row.stored),
        };
        ranking.offer(&self.plan.content_of(row.key, &stored)?)?;
        self.so_far = RangeProgress {
            records: ranking.len(),
            bytes: ranking.bytes,
            held_bytes: ranking.held_bytes,
        };
        Ok(())
    }

    fn into_records(self) -> Vec<Bytes> {
        self.ranking.map_or(self.records, Ranking::into_records)
    }
}

/// The record for `keys_only`. It keeps its lease, as in etcd 3.6 (RNG-20).
fn without_value<'r>(key: &[u8], stored: &'r [u8]) -> Result<Cow<'r, [u8]>, ReadError> {
    let fields = fields(key, stored)?;
    let head = &fields.record[..fields.before_value];
    let lease = &fields.record[fields.after_value..];
    Ok(match lease.is_empty() {
        true => Cow::Borrowed(head),
        false => Cow::Owned([head, lease].concat()),
    })
}

/// Parses a record. `key` is used only in the error message, and may be empty if it is unknown.
fn fields<'r>(key: &[u8], record: &'r [u8]) -> Result<Fields<'r>, ReadError> {
    Ok(record::parse_in(Column::Current, key, record)?)
}
