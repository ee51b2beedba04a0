//! Makes the entry for a new command, such that all members can read it and apply it alike.

use super::beside_etcd::{OnEtcd, classify};
use super::encode::encode;
use crate::formats::wal::Entry;
use crate::state::machine::command::{Body, Header};
use crate::state::machine::{CommandError, Published};

pub(crate) enum Unproposable {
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
