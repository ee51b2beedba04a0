//! The records of a reply: the lists and `prev_kv`s of Put, DeleteRange and Txn.
//!
//! They change no state, so they are read only on the member whose client waits. Even there, the
//! apply thread reads only what fits a small [`ReadBudget`], and no large value. The reply then has
//! gaps, and [`ReplyReads`] fills them after the commit, on any thread.

use std::ops::ControlFlow;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use crate::proto::etcdserverpb::response_op::Response;
use crate::proto::etcdserverpb::{
    DeleteRangeResponse, PutResponse, RangeRequest, RangeResponse, TxnResponse,
};
use crate::state::mvcc::{
    CommandPosition, OnProgress, RangeProgress, ReadBudget, ReadError, Unread, View, is_stub,
    whole_len,
};

/// The receiver of a command's reply.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Audience {
    /// The reply has no records. It only says whether the command was refused.
    Nobody,
    Client,
}

/// The state after the commit of a command. The machine sets it before the reply is sent.
pub(in crate::state::machine) type CommittedView = Arc<OnceLock<View>>;

/// A list that the apply thread has not read.
#[derive(Clone)]
pub(crate) struct LaterRead {
    /// The list's position among all lists of the reply.
    list: usize,
    position: CommandPosition,
    pub(crate) request: RangeRequest,
    /// The total size of its records, if that is known.
    pub(crate) bytes: Option<usize>,
}

/// Notes the gaps in a reply while its command runs.
#[derive(Default)]
pub(in crate::state::machine) struct ReplyDraft {
    pub(in crate::state::machine) budget: ReadBudget,
    lists: usize,
    later: Vec<LaterRead>,
    has_stubs: bool,
    bytes: usize,
}

/// The reads that complete a reply. It keeps RocksDB from removing old rows, as any view does.
#[derive(Clone)]
pub(crate) struct ReplyReads {
    view: CommittedView,
    pub(crate) later: Vec<LaterRead>,
    /// The size of the records that the reply already has, including their large values.
    pub(crate) bytes: usize,
    /// False if the command has changed nothing, so that its client may repeat it.
    pub(crate) has_written: bool,
}

impl ReplyDraft {
    /// Adds the reply's next list, which consists of these records and stubs.
    pub(in crate::state::machine) fn add(&mut self, stored: &[Bytes]) {
        self.lists += 1;
        for stored in stored {
            self.has_stubs |= is_stub(stored);
            self.bytes += whole_len(stored);
        }
    }

    /// Adds the reply's next list, which is the answer to `request` at `position`.
    pub(in crate::state::machine) fn add_later(
        &mut self,
        position: CommandPosition,
        request: RangeRequest,
        bytes: Option<usize>,
    ) {
        self.later.push(LaterRead {
            list: self.lists,
            position,
            request,
            bytes,
        });
        self.lists += 1;
    }

    /// Returns `None` if the reply is complete. Otherwise it needs the `view` of the next commit.
    pub(in crate::state::machine) fn finish(
        self,
        has_written: bool,
        view: &mut Option<CommittedView>,
    ) -> Option<ReplyReads> {
        if !self.has_stubs && self.later.is_empty() {
            return None;
        }
        Some(ReplyReads {
            view: Arc::clone(view.get_or_insert_default()),
            later: self.later,
            bytes: self.bytes,
            has_written,
        })
    }
}

impl ReplyReads {
    /// Moves all records out of `reply`, and reads the missing ones, except for their large values.
    /// Returns the records of each list, or `None` if `on_progress` has stopped the read. It gets
    /// the totals of all lists.
    pub(crate) fn read(
        &self,
        reply: &mut impl HasLists,
        on_progress: &mut OnProgress<'_>,
    ) -> Result<Option<Vec<Unread>>, ReadError> {
        let view = self.view.get().expect("a reply follows its commit");
        let mut later = self.later.iter().peekable();
        let mut before = RangeProgress::NONE;
        let mut lists = Vec::new();
        for (position, mut list) in reply.lists().into_iter().enumerate() {
            let unread = match later.next_if(|read| read.list == position) {
                None => view.unread(list.take()),
                Some(read) => {
                    let add_earlier = &mut |so_far| on_progress(before.plus(so_far));
                    let (result, unread) =
                        view.range_at(read.position, &read.request, add_earlier)?;
                    if result.is_cut {
                        return Ok(None);
                    }
                    if let RecordList::Range(range) = list {
                        range.count = result.count;
                        range.more = result.more;
                    }
                    unread
                }
            };
            before = before.plus(unread.size());
            if on_progress(before).is_break() {
                return Ok(None);
            }
            lists.push(unread);
        }
        Ok(Some(lists))
    }

    /// Like [`ReplyReads::read`], without a limit.
    pub(crate) fn read_all(&self, reply: &mut impl HasLists) -> Result<Vec<Unread>, ReadError> {
        let lists = self.read(reply, &mut |_| ControlFlow::Continue(()))?;
        Ok(lists.expect("nothing stops the read"))
    }

    /// Puts all records into `reply`, without a limit on their size.
    pub(crate) fn complete(&self, reply: &mut impl HasLists) -> Result<(), ReadError> {
        let lists = self.read_all(reply)?;
        for (mut list, unread) in reply.lists().into_iter().zip(lists) {
            list.set(unread.read_all()?);
        }
        Ok(())
    }
}

/// A response with one list of records. A put's list has at most one.
pub(crate) enum RecordList<'a> {
    Range(&'a mut RangeResponse),
    Put(&'a mut PutResponse),
    Deletion(&'a mut DeleteRangeResponse),
}

impl RecordList<'_> {
    pub(crate) fn set(&mut self, mut records: Vec<Bytes>) {
        match self {
            RecordList::Range(range) => range.kvs = records,
            RecordList::Put(put) => put.prev_kv = records.pop().unwrap_or_default(),
            RecordList::Deletion(deletion) => deletion.prev_kvs = records,
        }
    }

    fn take(&mut self) -> Vec<Bytes> {
        match self {
            RecordList::Range(range) => std::mem::take(&mut range.kvs),
            RecordList::Put(put) if put.prev_kv.is_empty() => Vec::new(),
            RecordList::Put(put) => vec![std::mem::take(&mut put.prev_kv)],
            RecordList::Deletion(deletion) => std::mem::take(&mut deletion.prev_kvs),
        }
    }
}

/// A response that contains lists of records.
pub(crate) trait HasLists {
    /// The lists in the order in which they are encoded.
    fn lists(&mut self) -> Vec<RecordList<'_>>;
}

impl HasLists for RangeResponse {
    fn lists(&mut self) -> Vec<RecordList<'_>> {
        vec![RecordList::Range(self)]
    }
}

impl HasLists for PutResponse {
    fn lists(&mut self) -> Vec<RecordList<'_>> {
        vec![RecordList::Put(self)]
    }
}

impl HasLists for DeleteRangeResponse {
    fn lists(&mut self) -> Vec<RecordList<'_>> {
        vec![RecordList::Deletion(self)]
    }
}

impl HasLists for TxnResponse {
    fn lists(&mut self) -> Vec<RecordList<'_>> {
        let mut lists = Vec::new();
        for op in &mut self.responses {
            match &mut op.response {
                Some(Response::ResponseRange(range)) => lists.push(RecordList::Range(range)),
                Some(Response::ResponsePut(put)) => lists.push(RecordList::Put(put)),
                Some(Response::ResponseDeleteRange(deletion)) => {
                    lists.push(RecordList::Deletion(deletion));
                }
                Some(Response::ResponseTxn(nested)) => lists.extend(nested.lists()),
                None => {}
            }
        }
        lists
    }
}
