//! Fills in the response header: cluster, member, term and revision.
//!
//! Replies of the state machine carry only a revision (GEN-5). The other fields are added here,
//! and only to the outermost response.

use crate::cluster::consensus::Consensus;
use crate::proto::etcdserverpb::ResponseHeader;
use crate::state::mvcc::Store;

#[derive(Clone)]
pub(super) struct HeaderSource {
    pub(super) cluster_id: u64,
    pub(super) member_id: u64,
    pub(super) consensus: Consensus,
    pub(super) store: Store,
}

impl HeaderSource {
    /// Completes a reply's header. Keeps the revision if the operation set one (GEN-1, GEN-2).
    pub(super) fn fill(&self, header: &mut Option<ResponseHeader>) {
        *header = match header.map_or(0, |header| header.revision) {
            0 => self.current(),
            revision => self.at(revision),
        };
    }

    pub(super) fn current(&self) -> Option<ResponseHeader> {
        self.at(self.store.revision())
    }

    pub(super) fn at(&self, revision: i64) -> Option<ResponseHeader> {
        Some(ResponseHeader {
            cluster_id: self.cluster_id,
            member_id: self.member_id,
            revision,
            raft_term: self.consensus.status().term,
        })
    }
}
