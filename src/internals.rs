//! What the project's own tests need beyond the public API. Nothing here is promised.
//!
//! The module exists only with the feature `internals`. It has functions that forward to
//! `pub(crate)` items, and re-exports of `pub` items from private modules.

/// Reports that a peer's port refuses connections, as the transport does.
pub fn peer_gone(inbox: &crate::cluster::consensus::PeerInbox, id: u64) {
    inbox.gone(id);
}
