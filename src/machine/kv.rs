//! Put and DeleteRange, alone or as operations of a transaction.
//!
//! As in etcd (server/etcdserver/txn/put.go), an operation is first checked against the state
//! before the command, and then executed. Lease attachments are updated only once the whole command
//! has succeeded, because a refused command must change nothing.

use bytes::Bytes;

use super::{ApplyError, CommandError, Deletion, Machine, header};
use crate::lease::table::LeaseTable;
use crate::metrics;
use crate::mvcc::{Previous, Reads as _, Staged, Writer};
use crate::proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
};

/// A change of a key's lease. 0 means no lease.
pub(super) struct Attachment {
    key: Bytes,
    old_lease: i64,
    new_lease: i64,
}

/// If more pairs are deleted, their large values are read later, and only on the member that
/// responds. Reading them during apply would delay other commands on every member.
const MAX_READ_PAIRS: usize = if cfg!(test) { 2 } else { 128 };

impl Machine {
    pub(super) fn put(&mut self, request: &PutRequest) -> Result<PutResponse, ApplyError> {
        let mut attachments = Vec::new();
        let mut staged = self.writer.begin();
        check_put(&staged, &self.leases, request)?;
        let response = put(&mut staged, &mut attachments, request)?;
        staged.check_quotas()?;
        staged.finish();
        attach(&mut self.writer, &mut self.leases, attachments);
        Ok(response)
    }

    pub(super) fn delete_range(
        &mut self,
        request: &DeleteRangeRequest,
    ) -> Result<Deletion, ApplyError> {
        let mut attachments = Vec::new();
        let mut staged = self.writer.begin();
        let (mut response, removed) = remove(&mut staged, &mut attachments, request)?;
        let mut previous = None;
        if removed.len() > MAX_READ_PAIRS {
            previous = Some(staged.unread(removed)?);
        } else {
            response.prev_kvs = staged.all_encoded(removed)?;
        }
        staged.finish();
        attach(&mut self.writer, &mut self.leases, attachments);
        Ok(Deletion { response, previous })
    }
}

/// The lease must exist. With `ignore_value` or `ignore_lease`, so must the key (PUT-3, PUT-4).
pub(super) fn check_put(
    staged: &Staged<'_>,
    leases: &LeaseTable,
    request: &PutRequest,
) -> Result<(), ApplyError> {
    if request.lease != 0 && !leases.contains(request.lease) {
        return Err(CommandError::LeaseNotFound.into());
    }
    if (request.ignore_value || request.ignore_lease) && !staged.contains(&request.key)? {
        return Err(CommandError::KeyNotFound.into());
    }
    Ok(())
}

pub(super) fn put(
    staged: &mut Staged<'_>,
    attachments: &mut Vec<Attachment>,
    request: &PutRequest,
) -> Result<PutResponse, ApplyError> {
    let mut value = request.value.clone();
    let mut lease = request.lease;
    if request.ignore_value || request.ignore_lease {
        // An earlier operation of the transaction may have deleted the key since the check. etcd
        // 3.5 crashes in that case; we refuse the command.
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
        attachments.push(Attachment {
            key: request.key.clone(),
            old_lease,
            new_lease: lease,
        });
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

pub(super) fn delete_range(
    staged: &mut Staged<'_>,
    attachments: &mut Vec<Attachment>,
    request: &DeleteRangeRequest,
) -> Result<DeleteRangeResponse, ApplyError> {
    let (mut response, removed) = remove(staged, attachments, request)?;
    response.prev_kvs = staged.all_encoded(removed)?;
    Ok(response)
}

/// Deletes the range. With `prev_kv`, returns the deleted pairs separately from the response.
fn remove(
    staged: &mut Staged<'_>,
    attachments: &mut Vec<Attachment>,
    request: &DeleteRangeRequest,
) -> Result<(DeleteRangeResponse, Vec<Previous>), ApplyError> {
    let mut removed = Vec::new();
    let deleted = staged.delete_range(&request.key, &request.range_end, |previous| {
        if previous.lease != 0 {
            attachments.push(Attachment {
                key: Bytes::copy_from_slice(&previous.key),
                old_lease: previous.lease,
                new_lease: 0,
            });
        }
        if request.prev_kv {
            removed.push(previous);
        }
    })?;
    metrics::MVCC_DELETE_TOTAL.inc();
    let response = DeleteRangeResponse {
        header: header(staged.revision()),
        deleted,
        prev_kvs: Vec::new(),
    };
    Ok((response, removed))
}

/// Applies the lease changes of a successful command, in order.
pub(super) fn attach(writer: &mut Writer, leases: &mut LeaseTable, attachments: Vec<Attachment>) {
    for Attachment {
        key,
        old_lease,
        new_lease,
    } in attachments
    {
        leases.attach(writer, key, new_lease, old_lease);
    }
}
