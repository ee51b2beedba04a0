//! Decides from one round of answers whether a member founds, joins or waits. It does no I/O.

use std::collections::BTreeSet;

use super::{Former, WITHOUT_QUORUM};
use crate::cluster::peers::questions::{Heard, MemberReport, PeerStanding, Seat};

/// Callers can claim any URL. No real cluster has this many members.
const MAX_PEERS: usize = 64;

#[derive(Debug)]
pub(super) enum Course {
    Found,
    /// The answers of one round are not from one moment, so founding needs two rounds in a row.
    AskAgain,
    /// Through these members, the leader first.
    Join(Vec<(String, MemberReport)>),
    Wait(Vec<String>),
}

pub(super) struct Seeker {
    own_urls: Vec<String>,
    /// The listed members, and all others that this member has heard of.
    peers: Vec<Vec<String>>,
    plan: u32,
    founder: Vec<String>,
    pub(super) has_data: bool,
    cluster_id: Option<u64>,
    were_all_empty: bool,
}

impl Seeker {
    pub(super) fn new(own: &Seat, others: &[Seat], token: &str, former: Option<Former>) -> Seeker {
        // Names do not count, because SRV records have none.
        let all = BTreeSet::from_iter(others.iter().chain([own]).map(|seat| &seat.urls));
        let plan = all
            .iter()
            .fold(token.to_owned(), |plan, urls| plan + " " + &urls.join(","));
        let mut seeker = Seeker {
            own_urls: own.urls.clone(),
            peers: others.iter().map(|seat| seat.urls.clone()).collect(),
            plan: crc32c::crc32c(plan.as_bytes()),
            founder: all.into_iter().next().unwrap_or(&own.urls).clone(),
            has_data: former.is_some(),
            cluster_id: former.as_ref().and_then(|former| former.cluster_id),
            were_all_empty: false,
        };
        for urls in former.iter().flat_map(|former| &former.peers) {
            seeker.hear_of(urls);
        }
        seeker
    }

    pub(super) fn peers(&self) -> &[Vec<String>] {
        &self.peers
    }

    pub(super) fn standing(&self) -> PeerStanding {
        match self.has_data {
            true => PeerStanding::Lost,
            false => PeerStanding::Empty { plan: self.plan },
        }
    }

    /// `heard` has one item for each of [`Seeker::peers`].
    pub(super) fn decide(&mut self, heard: Vec<Heard>) -> Course {
        let (mut reasons, mut members) = (Vec::new(), Vec::new());
        let (mut clusters, mut has_seen_data) =
            (BTreeSet::from_iter(self.cluster_id), self.has_data);
        for heard in heard {
            reasons.push(match heard {
                Err(silence) => silence,
                Ok((_, PeerStanding::Empty { plan })) if plan == self.plan => continue,
                Ok((url, PeerStanding::Empty { .. })) => {
                    format!("{url} has another --initial-cluster or --initial-cluster-token")
                }
                Ok((url, PeerStanding::Joining { .. })) => format!("{url} is joining a cluster"),
                Ok((url, PeerStanding::Lost)) => {
                    has_seen_data = true;
                    format!("{url} has data, but no usable raft log")
                }
                Ok((url, PeerStanding::Member(report))) => {
                    has_seen_data = true;
                    clusters.insert(report.cluster_id);
                    report
                        .seats
                        .iter()
                        .for_each(|seat| self.hear_of(&seat.urls));
                    let is_awaited = |seat: &Seat| seat.shares_url(&self.own_urls) && seat.name.is_empty() && !seat.is_learner;
                    let reason = match report.seats.iter().any(is_awaited) {
                        true => format!("{url} has no leader, and expects this member since a `member add`; start it once with --initial-cluster-state existing"),
                        false => format!("{url} has data, but no leader"),
                    };
                    members.extend((report.leader != 0).then_some((url, report)));
                    reason
                }
            });
        }
        reasons.extend(has_seen_data.then(|| WITHOUT_QUORUM.to_owned()));
        let were_all_empty = std::mem::replace(&mut self.were_all_empty, reasons.is_empty());
        members.sort_by_key(|(_, report)| report.leader != report.member_id);
        if clusters.len() > 1 {
            Course::Wait(vec![format!(
                "the members have data of different clusters, {clusters:x?}; check --initial-cluster and the data directories"
            )])
        } else if !members.is_empty() {
            Course::Join(members)
        } else if !reasons.is_empty() {
            Course::Wait(reasons)
        } else if self.founder != self.own_urls {
            Course::Wait(vec![format!(
                "{} has yet to found it",
                self.founder.join(",")
            )])
        } else if were_all_empty {
            Course::Found
        } else {
            Course::AskAgain
        }
    }

    pub(super) fn hear_of(&mut self, urls: &[String]) {
        let mut known = self.peers.iter().flatten().chain(&self.own_urls);
        if self.peers.len() < MAX_PEERS && !known.any(|url| urls.contains(url)) {
            self.peers.push(urls.to_vec());
            self.were_all_empty = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seat(name: &str) -> Seat {
        Seat {
            id: 1,
            name: name.into(),
            urls: vec![name.into()],
            is_learner: false,
        }
    }

    fn seeker(own: &str, token: &str, former: Option<Former>) -> Seeker {
        let others = ["a", "b", "c"].into_iter().filter(|name| *name != own);
        Seeker::new(&seat(own), &Vec::from_iter(others.map(seat)), token, former)
    }

    fn member(cluster_id: u64, leader: u64) -> PeerStanding {
        let seats = ["a", "d"].map(seat).into();
        PeerStanding::Member(MemberReport {
            cluster_id,
            member_id: 1,
            leader,
            seats,
            is_damaged: false,
            applied_index: 9,
            state_bytes: 0,
        })
    }

    fn round(seeker: &mut Seeker, answers: [Option<PeerStanding>; 2]) -> Course {
        let heard =
            |answer: Option<_>| answer.map(|it| (String::new(), it)).ok_or_else(String::new);
        seeker.decide(answers.map(heard).into())
    }

    #[test]
    fn only_the_first_founds_and_only_after_two_empty_rounds() {
        let empty = |token| Some(seeker("b", token, None).standing());
        let all_empty = |seeker: &mut Seeker| round(seeker, [empty("t"), empty("t")]);
        let mut first = seeker("a", "t", None);
        let joining = Some(PeerStanding::Joining { id: 1 });
        for other in [
            None,
            empty("u"),
            Some(PeerStanding::Lost),
            joining,
            Some(member(7, 0)),
        ] {
            assert!(matches!(all_empty(&mut first), Course::AskAgain));
            assert!(matches!(
                round(&mut first, [empty("t"), other]),
                Course::Wait(_)
            ));
        }
        assert_eq!(first.peers(), [["b"], ["c"], ["d"]]);
        let lost = Former {
            cluster_id: None,
            peers: Vec::new(),
        };
        let founds = |mut seeker| {
            matches!(
                [all_empty(&mut seeker), all_empty(&mut seeker)],
                [_, Course::Found]
            )
        };
        let seekers = [
            seeker("a", "t", None),
            seeker("c", "t", None),
            seeker("a", "t", Some(lost)),
        ];
        assert_eq!(seekers.map(founds), [true, false, false]);
    }

    #[test]
    fn a_member_joins_only_if_there_is_one_cluster() {
        let joins = |cluster_id, other| {
            let mut seeker = seeker(
                "c",
                "t",
                Some(Former {
                    cluster_id,
                    peers: Vec::new(),
                }),
            );
            matches!(
                round(&mut seeker, [Some(member(7, 1)), other]),
                Course::Join(_)
            )
        };
        assert!(joins(None, None) && joins(Some(7), Some(member(7, 0))));
        assert!(!joins(Some(8), None) && !joins(None, Some(member(8, 0))));
    }
}
