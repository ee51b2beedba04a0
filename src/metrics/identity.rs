//! The metrics whose labels say which member this is.

use super::{NETWORK_KNOWN_PEERS, SERVER_ID, SERVER_VERSION, STELE_VERSION};

/// Sets the metrics that identify this member: its versions and its id.
pub(crate) fn set_identity(server_version: &str, member_id: u64) {
    SERVER_VERSION.with_label_values(&[server_version]).set(1);
    let own_version = env!("CARGO_PKG_VERSION");
    STELE_VERSION.with_label_values(&[own_version]).set(1);
    let id = format!("{member_id:x}");
    SERVER_ID.with_label_values(&[id.as_str()]).set(1);
    NETWORK_KNOWN_PEERS
        .with_label_values(&[id.as_str(), &id])
        .set(1);
}
