//! Tells from the peers' replies what state the cluster is in. It does no I/O.

use std::collections::BTreeSet;

use super::decision::{ClusterState, DiskState, PassHistory};
use crate::cluster::peers::requests::{MemberInfo, MemberReport, PeerReply, PeerState};
use crate::state::machine::members::Identity;

/// Callers can claim any URL. No real cluster has this many members.
const MAX_PEERS: usize = 64;

/// The servers that a starting member asks.
#[derive(Clone)]
pub(in crate::node) struct PeerSurvey {
    own_urls: Vec<String>,
    /// The URLs of the listed members, and of all others that this member has heard of.
    peers: Vec<Vec<String>>,
    /// A digest of the token and the listed URLs. A cluster is created only if all members agree on it.
    digest: u32,
    /// The lowest listed URLs. Only their member may create the cluster.
    founder_urls: Vec<String>,
}

/// The state of the cluster, according to the peers' replies in one pass.
pub(in crate::node) struct ClusterView {
    pub(in crate::node) state: ClusterState,
    /// The URL and the report of each member that has a leader. The leader is the first.
    pub(in crate::node) serving: Vec<(String, MemberReport)>,
    /// Why the state is unknown, or why the cluster cannot help.
    pub(in crate::node) reasons: Vec<String>,
}

impl ClusterView {
    pub(in crate::node) fn without_leader(
        state: ClusterState,
        reasons: Vec<String>,
    ) -> ClusterView {
        ClusterView {
            state,
            serving: Vec::new(),
            reasons,
        }
    }
}

impl PeerSurvey {
    pub(in crate::node) fn new(
        own_urls: Vec<String>,
        peers: Vec<Vec<String>>,
        token: &str,
    ) -> PeerSurvey {
        // Names do not count, because SRV records have none.
        let all: BTreeSet<_> = peers.iter().chain([&own_urls]).collect();
        let mut text = token.to_owned();
        for urls in &all {
            text += " ";
            text += &urls.join(",");
        }
        PeerSurvey {
            digest: crc32c::crc32c(text.as_bytes()),
            founder_urls: all.first().expect("this member is listed").to_vec(),
            own_urls,
            peers,
        }
    }

    pub(in crate::node) fn peers(&self) -> &[Vec<String>] {
        &self.peers
    }

    pub(in crate::node) fn add_peer(&mut self, urls: &[String]) {
        let mut known = self.peers.iter().flatten().chain(&self.own_urls);
        if self.peers.len() < MAX_PEERS && !known.any(|url| urls.contains(url)) {
            self.peers.push(urls.to_vec());
        }
    }

    /// What this member tells its peers. It makes no claim while its volume may only be late.
    pub(in crate::node) fn own_reply(&self, history: &PassHistory) -> Option<PeerState> {
        match history.lasting_disk()? {
            DiskState::Empty => Some(PeerState::Empty {
                config_digest: self.digest,
            }),
            _ => Some(PeerState::Lost),
        }
    }

    /// Derives the cluster's state from `replies`, which are in the order of [`Self::peers`], and
    /// adds the peers that they name. `own` has the ids that are in this member's directory.
    pub(in crate::node) fn evaluate(
        &mut self,
        own: Option<Identity>,
        replies: &[PeerReply],
    ) -> ClusterView {
        let mut cluster_ids: BTreeSet<_> = own.iter().map(|own| own.cluster_id).collect();
        let mut serving = Vec::new();
        for (url, reply) in replies.iter().flatten() {
            let PeerState::Member(report) = reply else {
                continue;
            };
            cluster_ids.insert(report.cluster_id);
            for member in &report.members {
                self.add_peer(&member.urls);
            }
            if report.leader != 0 {
                serving.push((url.clone(), report.clone()));
            }
        }
        if cluster_ids.len() > 1 {
            let reason = format!(
                "the members have data of different clusters, {cluster_ids:x?}; check \
                 --initial-cluster and the data directories"
            );
            return ClusterView::without_leader(ClusterState::Unknown, vec![reason]);
        }

        // Put the leader's own report first: `false` sorts before `true`.
        serving.sort_by_key(|(_, report)| report.leader != report.member_id);
        match serving.first() {
            Some((_, report)) => ClusterView {
                state: self.find_self(own, &report.members),
                serving,
                reasons: Vec::new(),
            },
            None => self.check_all_empty(replies),
        }
    }

    fn find_self(&self, own: Option<Identity>, members: &[MemberInfo]) -> ClusterState {
        let own_id = own.map(|own| own.member_id);
        if members.iter().any(|member| Some(member.id) == own_id) {
            ClusterState::ListsId
        } else if members
            .iter()
            .any(|member| member.shares_url(&self.own_urls))
        {
            ClusterState::ListsUrl
        } else {
            ClusterState::ListsNeither
        }
    }

    fn check_all_empty(&self, replies: &[PeerReply]) -> ClusterView {
        let mut reasons: Vec<_> = replies
            .iter()
            .filter_map(|reply| self.objection(reply))
            .collect();
        // These peers were added after the requests had been sent.
        for urls in &self.peers[replies.len()..] {
            reasons.push(format!("{} was not asked yet", urls.join(",")));
        }
        if reasons.is_empty() && self.founder_urls != self.own_urls {
            let founder = self.founder_urls.join(",");
            reasons.push(format!("waiting for {founder} to create the cluster"));
        }
        let state = if reasons.is_empty() {
            ClusterState::AllEmpty
        } else {
            ClusterState::Unknown
        };
        ClusterView::without_leader(state, reasons)
    }

    /// Why this reply rules out a new cluster. A missing reply always does.
    fn objection(&self, reply: &PeerReply) -> Option<String> {
        let (url, reply) = match reply {
            Ok(reply) => reply,
            Err(error) => return Some(error.clone()),
        };
        let is_awaited = |member: &MemberInfo| {
            member.shares_url(&self.own_urls) && member.name.is_empty() && !member.is_learner
        };
        let objection = match reply {
            PeerState::Empty { config_digest } if *config_digest == self.digest => return None,
            PeerState::Empty { .. } => "has another --initial-cluster or --initial-cluster-token",
            PeerState::Joining { .. } => "is joining a cluster",
            PeerState::Lost => "has data that it cannot use",
            PeerState::Member(report) if report.members.iter().any(is_awaited) => {
                "has no leader, and expects this member since a `member add`; start it once with \
                 --initial-cluster-state existing"
            }
            PeerState::Member(_) => {
                "has data, but no leader; check the disks and mounts of all members \
                 (docs/operate/repair.md)"
            }
        };
        Some(format!("{url} {objection}"))
    }
}
