//! Makes the entry for a new command, such that all members can read it and apply it alike.

use super::beside_etcd::{OnEtcd, classify};
use super::encode::encode;
use crate::formats::wal::Entry;
use crate::proto::etcdserverpb::TxnRequest;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::state::machine::command::{Body, Header};
use crate::state::machine::{CommandError, Published};

/// prost decodes at most this many levels of messages inside a command. Earlier releases of stele
/// cannot decode a deeper command, and would stop on finding it in the log.
const MAX_MESSAGE_LEVELS: usize = 100;

pub(crate) enum Unproposable {
    TooDeep,
    /// A member does not know the command.
    Unknown,
    BesideEtcd(CommandError),
}

/// Decides whether a command may be proposed, and records in its header how etcd would apply it.
pub(crate) fn check_proposal(
    header: &mut Header,
    body: &Body,
    published: &Published,
) -> Result<(), Unproposable> {
    if matches!(body, Body::Txn(txn) if message_levels(txn) > MAX_MESSAGE_LEVELS) {
        return Err(Unproposable::TooDeep);
    }
    match classify(header, body, published) {
        OnEtcd::Alike => {}
        OnEtcd::Imitated => header.is_beside_etcd = published.has_etcd(),
        OnEtcd::Differently(_) if published.is_stele_only() => header.is_refused_beside_etcd = true,
        OnEtcd::Differently(error) => return Err(Unproposable::BesideEtcd(error)),
    }
    match published.may_propose(body) {
        true => Ok(()),
        false => Err(Unproposable::Unknown),
    }
}

/// Encodes a checked command.
pub(crate) fn encode_proposal(header: Header, body: Body, published: &Published) -> Entry {
    encode(header, body, || published.stele_members())
}

/// How deeply messages are nested in a transaction, counting the transaction itself.
fn message_levels(txn: &TxnRequest) -> usize {
    let ops = txn.success.iter().chain(&txn.failure);
    let of_ops = ops.map(|op| match &op.request {
        Some(Op::RequestTxn(nested)) => 1 + message_levels(nested),
        Some(_) => 2,
        None => 1,
    });
    let of_compares = usize::from(!txn.compare.is_empty());
    1 + of_ops.fold(of_compares, usize::max)
}
