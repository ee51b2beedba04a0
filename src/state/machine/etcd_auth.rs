//! Learns from the log whether a member that runs etcd has a higher auth revision than this one.
//!
//! etcd's peer protocol has no call for the auth revision. But the header of an entry has the
//! proposer's auth revision, from a time when the proposer had applied only earlier entries. So it
//! cannot exceed the auth revision that a member with the same data has at that entry.
//!
//! A lower revision proves nothing, because the proposer may have been behind. If it really is
//! lower, this member refuses the proposer's writes, and the comparison of the keys finds that.
//!
//! This knowledge is not part of the replicated state. A restart or a snapshot clears it.

use super::Machine;
use super::command::{Body, Header};

impl Machine {
    /// Must be called before the command is applied.
    pub(super) fn note_etcd_auth(&self, header: &Header, body: &Body) {
        let is_login = matches!(body, Body::Login(_));
        if !header.is_from_etcd || (header.auth_revision == 0 && !is_login) {
            return;
        }
        let proposer = header.id >> 48;
        let before = self.published.etcd_auth(proposer);
        let mut now = before;
        if is_login {
            now.has_simple_tokens = true;
        } else {
            let own = self.auth.permissions().revision();
            now.revisions_ahead = header.auth_revision.saturating_sub(own);
        }
        if now != before {
            self.published.set_etcd_auth(proposer, now);
        }
    }
}
