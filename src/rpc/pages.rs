//! A range read piece by piece from one revision, for RangeStream.
//!
//! A read of a million keys must neither hold a thread of the runtime for
//! seconds nor go on when nobody waits for it any more (RNG-27). [`Pages`]
//! cuts a range in key order into pages, each read as blocking work; between
//! two of them the caller may be dropped.

use std::ops::ControlFlow;

use bytes::Bytes;
use prost::Message as _;
use tonic::Status;

use super::blocking::run_blocking;
use super::room::Room;
use super::status;
use crate::mvcc::{Progress, RangeResult, ReadError, Reads as _, Store, View};
use crate::proto::etcdserverpb::RangeRequest;
use crate::proto::mvccpb::KeyValue;

/// The rest of a range, at a pinned revision, in ascending key order.
pub(super) struct Pages {
    store: Store,
    /// Gone after [`Pages::unpin`]; pages are then read at `revision`.
    view: Option<View>,
    /// The next page's request but for its limit. Its revision is 0 while the
    /// view stands for it.
    next: RangeRequest,
    /// The revision that is read.
    revision: i64,
    /// The store's revision when the read began, for headers (GEN-7).
    store_revision: i64,
    /// Keys that may still come; `None`: as many as there are.
    left: Option<i64>,
    sent: i64,
    /// A page ends with the record that exceeds this. Its number of keys is no bound:
    /// large values may follow thousands of small ones.
    max_page_bytes: usize,
}

pub(super) struct Page {
    pub(super) kvs: Vec<Bytes>,
    /// Set on the last page only.
    pub(super) end: Option<End>,
}

/// What a whole range says besides its keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct End {
    /// Keys were left out because of the limit.
    pub(super) more: bool,
    /// Keys of the range, whatever the limit.
    pub(super) count: i64,
}

impl Pages {
    /// Pins the revision. `request` must neither sort nor filter; a sort
    /// target is ignored.
    pub(super) fn open(
        store: Store,
        mut request: RangeRequest,
        max_page_bytes: usize,
    ) -> Result<Pages, ReadError> {
        let view = store.view()?;
        let store_revision = view.revision();
        let revision = if request.revision > 0 {
            request.revision
        } else {
            store_revision
        };
        request.sort_order = 0;
        request.sort_target = 0;
        Ok(Pages {
            store,
            view: Some(view),
            left: (request.limit > 0).then_some(request.limit),
            next: request,
            revision,
            store_revision,
            sent: 0,
            max_page_bytes,
        })
    }

    pub(super) fn store_revision(&self) -> i64 {
        self.store_revision
    }

    /// Whether what is left has been compacted away meanwhile.
    pub(super) fn is_compacted(&self) -> bool {
        self.store.compacted_revision() > self.revision
    }

    /// Gives the view back. What follows is read from the store's history,
    /// which is slower but holds nothing.
    pub(super) fn unpin(&mut self) {
        self.view = None;
        self.next.revision = self.revision;
    }

    /// Reads up to `max_keys`, the first page.
    pub(super) async fn read_first(self, max_keys: i64) -> Result<(Pages, Page), Status> {
        run_blocking(move || self.read(max_keys)).await
    }

    /// Reads up to `max_keys` more, as a part of a long answer; not to be called again
    /// after the last page.
    pub(super) async fn read_next(
        self,
        max_keys: i64,
        room: &Room,
    ) -> Result<(Pages, Page), Status> {
        room.read_long(move || self.read(max_keys)).await
    }

    fn read(mut self, max_keys: i64) -> Result<(Pages, Page), Status> {
        let limit = self.left.map_or(max_keys, |left| left.min(max_keys));
        self.next.limit = limit;
        let RangeResult {
            kvs, more, count, ..
        } = self.read_bounded()?;
        let before = self.sent;
        let read = kvs.len() as i64;
        self.sent += read;
        if let Some(left) = &mut self.left {
            *left -= read;
        }
        let is_last = !more || self.left == Some(0) || self.next.count_only;
        if !is_last {
            self.next.key = successor(&kvs)?;
        }
        let end = is_last.then_some(End {
            more,
            count: before + count,
        });
        Ok((self, Page { kvs, end }))
    }

    /// Reads the next page, and again with fewer keys if it is too large.
    fn read_bounded(&mut self) -> Result<RangeResult, ReadError> {
        loop {
            let mut records = 0;
            let on_progress = &mut |so_far: Progress| {
                records = so_far.records;
                match so_far.bytes > self.max_page_bytes {
                    true => ControlFlow::Break(()),
                    false => ControlFlow::Continue(()),
                }
            };
            let result = match &self.view {
                Some(view) => view.range_while(&self.next, on_progress)?,
                None => self.store.range_while(&self.next, on_progress)?,
            };
            if !result.is_cut {
                return Ok(result);
            }
            self.next.limit = records as i64;
        }
    }
}

/// The smallest key after the last of `kvs`.
fn successor(kvs: &[Bytes]) -> Result<Bytes, Status> {
    let last = kvs.last().map(|record| KeyValue::decode(record.clone()));
    match last {
        Some(Ok(kv)) => Ok([kv.key.as_ref(), &[0]].concat().into()),
        // A page that leaves keys out holds at least one.
        Some(Err(_)) | None => Err(status::RECORD_DAMAGED.into()),
    }
}
