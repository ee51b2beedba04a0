//! Put and DeleteRange, alone or as operations of a transaction.
//!
//! As in etcd (server/etcdserver/txn/put.go), an operation is first checked against the state
//! before the command, and then executed. Lease attachments are updated only once the whole command
//! has succeeded, because a refused command must change nothing.

use bytes::Bytes;

use super::{ApplyError, CommandError, Deletion, LeaseTable, Machine, header};
use crate::metrics;
use crate::proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
};
use crate::state::mvcc::{Reads as _, Staged};

/// A running command that may change keys.
pub(super) struct KvCommand<'a> {
    pub(super) staged: Staged<'a>,
    leases: &'a LeaseTable,
    /// Each key whose lease changes, with its new and its old lease. 0 means no lease.
    attachments: Vec<(Bytes, i64, i64)>,
}

/// If a command deletes more pairs than this, their large values are read later, and only on the
/// member that responds to the client. Reading them during apply would delay other commands on
/// every member.
const MAX_READ_PAIRS: usize = if cfg!(test) { 2 } else { 128 };

impl Machine {
    /// Runs a command that may change keys. If it fails or exceeds a quota, nothing changes.
    pub(super) fn change_keys<T>(
        &mut self,
        run: impl FnOnce(&mut KvCommand<'_>) -> Result<T, ApplyError>,
    ) -> Result<T, ApplyError> {
        let mut command = KvCommand {
            staged: self.writer.begin(),
            leases: &self.leases,
            attachments: Vec::new(),
        };
        let reply = run(&mut command)?;
        for (key, new_lease, old_lease) in command.finish()? {
            self.leases
                .attach(&mut self.writer, key, new_lease, old_lease);
        }
        Ok(reply)
    }

    pub(super) fn put(&mut self, request: &PutRequest) -> Result<PutResponse, ApplyError> {
        self.change_keys(|command| {
            command.check_put(request)?;
            command.put(request)
        })
    }

    pub(super) fn delete_range(
        &mut self,
        request: &DeleteRangeRequest,
    ) -> Result<Deletion, ApplyError> {
        self.change_keys(|command| command.delete_range(request, MAX_READ_PAIRS))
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
            let kept = staged.get(&request.key)?.ok_or(CommandError::KeyNotFound)?;
            if request.ignore_value {
                value = kept.value;
            }
            if request.ignore_lease {
                lease = kept.lease;
            }
        }
        let put_bytes = request.key.len() + value.len();
        let previous = staged.put(request.key.clone(), value, lease)?;
        let old_lease = previous.as_ref().map_or(0, |previous| previous.lease);
        if old_lease != lease {
            self.attachments
                .push((request.key.clone(), lease, old_lease));
        }
        metrics::MVCC_PUT_TOTAL.inc();
        metrics::DEBUGGING_MVCC_TOTAL_PUT_SIZE_IN_BYTES.add(put_bytes as i64);
        let prev_kv = match previous.filter(|_| request.prev_kv) {
            Some(previous) => staged.encoded(&previous)?,
            None => Bytes::new(),
        };
        Ok(PutResponse {
            header: header(staged.revision()),
            prev_kv,
        })
    }

    /// If more than `max_read_pairs` pairs are deleted, reading their large values is deferred.
    pub(super) fn delete_range(
        &mut self,
        request: &DeleteRangeRequest,
        max_read_pairs: usize,
    ) -> Result<Deletion, ApplyError> {
        let (staged, mut removed) = (&mut self.staged, Vec::new());
        let deleted = staged.delete_range(&request.key, &request.range_end, |previous| {
            if previous.lease != 0 {
                let key = Bytes::copy_from_slice(&previous.key);
                self.attachments.push((key, 0, previous.lease));
            }
            if request.prev_kv {
                removed.push(previous);
            }
        })?;
        metrics::MVCC_DELETE_TOTAL.inc();
        let (prev_kvs, previous) = match removed.len() > max_read_pairs {
            true => (Vec::new(), Some(staged.unread(removed)?)),
            false => (staged.all_encoded(removed)?, None),
        };
        let response = DeleteRangeResponse {
            header: header(staged.revision()),
            deleted,
            prev_kvs,
        };
        Ok(Deletion { response, previous })
    }
}
