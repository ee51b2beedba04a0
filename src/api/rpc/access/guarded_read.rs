//! The fixed steps of every key read (GEN-25): wait at the read barrier (which makes the read
//! linearizable), check the permission, read, and confirm that the permissions have not changed.
//!
//! The KV service and the simulator both call [`guarded_read`], so the simulator tests the same
//! sequence that runs in production. The caller supplies the read itself.

use tonic::Status;

use super::authorizer::{Authorizer, Principal};
use super::caller::Caller;
use crate::api::rpc::status::{self, Refusal};
use crate::api::rpc::timing::CallStep;
use crate::cluster::consensus::{Consensus, ProposeError};
use crate::proto::etcdserverpb::{RangeRequest, TxnRequest};
use crate::state::auth::{Access, Check, Denied};
use crate::state::machine::txn;

/// Runs the closure `read` once the state is recent enough and the caller is authorized. Also
/// returns the principal, so that a stream can recheck the permission before each message.
pub async fn guarded_read<R: ReadRequest, Reading: Future>(
    consensus: &Consensus,
    authorizer: &Authorizer,
    caller: &Caller,
    request: R,
    read: impl FnOnce(R) -> Reading,
) -> Result<(Reading::Output, Principal), ReadRefusal> {
    if !request.is_serializable() {
        let passed = consensus.client_read_barrier().await;
        passed.map_err(ReadRefusal::Barrier)?;
        CallStep::LeaderConfirmed.done();
    }
    // Check after the barrier, so that every acknowledged permission change is visible.
    let recognised = authorizer.recognise(caller).await;
    let principal = recognised.map_err(ReadRefusal::Token)?;
    let checked = principal.check(|check| request.check(check));
    checked.map_err(ReadRefusal::Denied)?;
    let outcome = read(request).await;
    CallStep::Read.done();
    // The read may have seen a value that was written after the permission was revoked.
    principal.confirm().map_err(ReadRefusal::Denied)?;
    // The store may have been found wrong since the call was admitted.
    if consensus.is_quarantined() {
        return Err(ReadRefusal::Quarantined);
    }
    Ok((outcome, principal))
}

pub trait ReadRequest {
    /// Whether the read skips the barrier.
    fn is_serializable(&self) -> bool;

    /// Requires read permission for every key that the request may read.
    fn check(&self, check: &Check<'_>) -> Result<(), Denied>;
}

impl ReadRequest for RangeRequest {
    fn is_serializable(&self) -> bool {
        self.serializable
    }

    fn check(&self, check: &Check<'_>) -> Result<(), Denied> {
        check.keys(Access::Read, &self.key, &self.range_end)
    }
}

impl ReadRequest for TxnRequest {
    fn is_serializable(&self) -> bool {
        txn::is_serializable(self)
    }

    fn check(&self, check: &Check<'_>) -> Result<(), Denied> {
        check.txn(self)
    }
}

/// The step of [`guarded_read`] that failed.
#[derive(Debug)]
pub enum ReadRefusal {
    Barrier(ProposeError),
    Token(Refusal),
    Denied(Denied),
    Quarantined,
}

impl From<ReadRefusal> for Status {
    fn from(refusal: ReadRefusal) -> Status {
        match refusal {
            ReadRefusal::Barrier(error) => status::of_request(error),
            ReadRefusal::Token(refusal) => refusal.into(),
            ReadRefusal::Denied(denied) => denied.into(),
            ReadRefusal::Quarantined => status::QUARANTINED.into(),
        }
    }
}
