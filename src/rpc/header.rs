//! Fills in the response header: cluster, member, term and revision.
//!
//! Replies of the state machine carry only a revision (GEN-5). The other fields are added here,
//! and only to the outermost response.

use crate::consensus::Consensus;
use crate::proto::etcdserverpb::ResponseHeader;

/// Provides the header fields that describe this member.
#[derive(Clone)]
pub struct HeaderSource {
    pub cluster_id: u64,
    pub member_id: u64,
    pub consensus: Consensus,
}

impl HeaderSource {
    /// Adds ids and term to `header`, and `revision` if the operation has not
    /// set one (GEN-1, GEN-2).
    pub fn fill(&self, header: &mut Option<ResponseHeader>, revision: i64) {
        let header = header.get_or_insert_default();
        header.cluster_id = self.cluster_id;
        header.member_id = self.member_id;
        header.raft_term = self.consensus.status().term;
        if header.revision == 0 {
            header.revision = revision;
        }
    }

    /// A whole header at `revision`.
    pub fn header(&self, revision: i64) -> Option<ResponseHeader> {
        let mut header = None;
        self.fill(&mut header, revision);
        header
    }
}
