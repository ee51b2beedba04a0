//! Put and DeleteRange, alone or as operations of a transaction.
//!
//! As in etcd (server/etcdserver/txn/put.go), an operation is first checked against the state
//! before the command, and then executed. Lease attachments are updated only once the whole command
//! has succeeded, because a refused command must change nothing.

use bytes::Bytes;

use super::reply::{Audience, ReplyDraft};
use super::{ApplyError, CommandError, LeaseTable, Machine, header};
use crate::metrics;
use crate::proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
};
use crate::state::mvcc::{CommandPosition, Previous, Reads as _, Staged};

/// A running command that may change keys.
pub(super) struct KvCommand<'a> {
    pub(super) staged: Staged<'a>,
    leases: &'a LeaseTable,
    /// Each key whose lease changes, with its new and its old lease. 0 means no lease.
    attachments: Vec<(Bytes, i64, i64)>,
    /// `None` if nobody gets the reply.
    reply: Option<ReplyDraft>,
}

/// The pairs that one operation replaces or deletes, for its `prev_kv`.
struct PreviousPairs {
    /// The state before the operation.
    position: CommandPosition,
    /// `None` once they exceed the reply's budget.
    stored: Option<Vec<Bytes>>,
    bytes: usize,
}

impl Machine {
    /// Runs a command that may change keys. If it fails or exceeds a quota, nothing changes.
    pub(super) fn change_keys<T>(
        &mut self,
        audience: Audience,
        run: impl FnOnce(&mut KvCommand<'_>) -> Result<T, ApplyError>,
    ) -> Result<T, ApplyError> {
        let mut command = KvCommand {
            staged: self.writer.begin(),
            leases: &self.leases,
            attachments: Vec::new(),
            reply: (audience == Audience::Client).then(ReplyDraft::default),
        };
        let reply = run(&mut command)?;
        let draft = command.reply.take();
        let has_written = command.staged.has_changed();
        for (key, new_lease, old_lease) in command.finish()? {
            self.leases
                .attach(&mut self.writer, key, new_lease, old_lease);
        }
        self.report.reads = draft.and_then(|draft| draft.finish(has_written, &mut self.reply_view));
        Ok(reply)
    }

    pub(super) fn put(
        &mut self,
        audience: Audience,
        request: &PutRequest,
    ) -> Result<PutResponse, ApplyError> {
        self.change_keys(audience, |command| {
            command.check_put(request)?;
            command.put(request)
        })
    }

    pub(super) fn delete_range(
        &mut self,
        audience: Audience,
        request: &DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, ApplyError> {
        self.change_keys(audience, |command| command.delete_range(request))
    }
}

impl KvCommand<'_> {
    /// Keeps the changes if the quotas allow them, and returns the changed lease attachments.
    fn finish(self) -> Result<Vec<(Bytes, i64, i64)>, ApplyError> {
        self.staged.check_quotas()?;
        self.staged.finish();
        Ok(self.attachments)
    }

    /// Checks that the put's lease exists. If `ignore_value` or `ignore_lease` is set, the key must
    /// exist too (PUT-3, PUT-4).
    pub(super) fn check_put(&self, request: &PutRequest) -> Result<(), ApplyError> {
        if request.lease != 0 && !self.leases.contains(request.lease) {
            return Err(CommandError::LeaseNotFound.into());
        }
        if (request.ignore_value || request.ignore_lease) && !self.staged.contains(&request.key)? {
            return Err(CommandError::KeyNotFound.into());
        }
        Ok(())
    }

    pub(super) fn put(&mut self, request: &PutRequest) -> Result<PutResponse, ApplyError> {
        let staged = &mut self.staged;
        let mut value = request.value.clone();
        let mut lease = request.lease;
        if request.ignore_value || request.ignore_lease {
            // An earlier operation of the transaction may have deleted the key after `check_put`
            // found it. etcd 3.5 crashes in that case; we refuse the command.
            let kept = staged.pair(&request.key, request.ignore_value)?;
            let kept = kept.ok_or(CommandError::KeyNotFound)?;
            if request.ignore_value {
                value = kept.value;
            }
            if request.ignore_lease {
                lease = kept.lease;
            }
        }
        let put_bytes = request.key.len() + value.len();
        let mut pairs = PreviousPairs::new(staged.position());
        let previous = staged.put(request.key.clone(), value, lease)?;
        let old_lease = previous.as_ref().map_or(0, |previous| previous.lease);
        if old_lease != lease {
            self.attachments
                .push((request.key.clone(), lease, old_lease));
        }
        metrics::MVCC_PUT_TOTAL.inc();
        metrics::DEBUGGING_MVCC_TOTAL_PUT_SIZE_IN_BYTES.add(put_bytes as i64);
        let mut prev_kvs = Vec::new();
        if let Some(reply) = &mut self.reply {
            if let Some(previous) = previous.filter(|_| request.prev_kv) {
                pairs.add(previous, reply);
            }
            prev_kvs = pairs.finish(reply, &request.key, &Bytes::new());
        }
        Ok(PutResponse {
            header: header(staged.revision()),
            prev_kv: prev_kvs.pop().unwrap_or_default(),
        })
    }

    pub(super) fn delete_range(
        &mut self,
        request: &DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, ApplyError> {
        let staged = &mut self.staged;
        let mut pairs = PreviousPairs::new(staged.position());
        let deleted = staged.delete_range(&request.key, &request.range_end, |previous| {
            if previous.lease != 0 {
                let key = Bytes::copy_from_slice(&previous.key);
                self.attachments.push((key, 0, previous.lease));
            }
            if let Some(reply) = self.reply.as_mut().filter(|_| request.prev_kv) {
                pairs.add(previous, reply);
            }
        })?;
        metrics::MVCC_DELETE_TOTAL.inc();
        let prev_kvs = match &mut self.reply {
            Some(reply) => pairs.finish(reply, &request.key, &request.range_end),
            None => Vec::new(),
        };
        Ok(DeleteRangeResponse {
            header: header(staged.revision()),
            deleted,
            prev_kvs,
        })
    }

    pub(super) fn range(&mut self, request: &RangeRequest) -> Result<RangeResponse, ApplyError> {
        let mut response = RangeResponse {
            header: header(self.staged.revision()),
            ..RangeResponse::default()
        };
        let Some(reply) = &mut self.reply else {
            return Ok(response);
        };
        metrics::MVCC_RANGE_TOTAL.inc();
        match self.staged.range_within(request, &mut reply.budget)? {
            Some(result) => {
                reply.add(&result.kvs);
                response.kvs = result.kvs;
                response.more = result.more;
                response.count = result.count;
            }
            None => reply.add_later(self.staged.position(), request.clone(), None),
        }
        Ok(response)
    }
}

impl PreviousPairs {
    fn new(position: CommandPosition) -> PreviousPairs {
        PreviousPairs {
            position,
            stored: Some(Vec::new()),
            bytes: 0,
        }
    }

    fn add(&mut self, previous: Previous, reply: &mut ReplyDraft) {
        self.bytes += previous.whole_len();
        match (&mut self.stored, reply.budget.keep(previous)) {
            (Some(stored), Some(kept)) => stored.push(kept),
            _ => self.stored = None,
        }
    }

    /// Adds the pairs to the reply as one list, and returns what the response has of it so far.
    fn finish(self, reply: &mut ReplyDraft, key: &Bytes, range_end: &Bytes) -> Vec<Bytes> {
        if let Some(stored) = self.stored {
            reply.add(&stored);
            return stored;
        }
        // The pairs are what a read of the same keys returns just before the operation.
        let request = RangeRequest {
            key: key.clone(),
            range_end: range_end.clone(),
            ..RangeRequest::default()
        };
        reply.add_later(self.position, request, Some(self.bytes));
        Vec::new()
    }
}
