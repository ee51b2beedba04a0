//! The Cluster service: lists and changes the membership.
//!
//! With `--strict-reconfig-check`, this member refuses to propose a change that appears to endanger
//! the quorum (CLU-7 to CLU-10; see `mayAddMember` in etcd's server/etcdserver/server.go). The
//! state machine validates the change against the membership when it applies the command.
//!
//! The table in `src/proto/methods.rs` names each method's function, and `src/api/rpc/api.rs`
//! dispatches the calls.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use sha1::{Digest as _, Sha1};
use tonic::{Code, Result, Status};

use crate::api::rpc::RpcSettings;
use crate::api::rpc::access::{Authorizer, Call, Caller, Right};
use crate::api::rpc::header::HeaderSource;
use crate::api::rpc::status::{self, Refusal, refuse_if};
use crate::cluster::consensus::{Consensus, ProposeError};
use crate::cluster::peers::Peers;
use crate::metrics;
use crate::net::Url;
use crate::proto::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse,
};
use crate::state::machine::Published;
use crate::state::machine::command::{MemberChange, MemberChangeKind as Change, Origin};

/// A peer counts as healthy once it has been connected for this long (CLU-7).
const HEALTH_INTERVAL: Duration = Duration::from_secs(5);

/// A learner can be promoted once it has this share of the leader's log (CLU-10).
const READY_PERCENT: u64 = 90;

/// How long to wait for a learner to acknowledge entries, which it must first sync to disk.
const ACKNOWLEDGEMENT_LIMIT: Duration = Duration::from_millis(250);

const RETRY: Duration = Duration::from_millis(50);

pub(crate) struct ClusterService {
    pub(crate) consensus: Consensus,
    pub(crate) published: Arc<Published>,
    pub(crate) peers: Peers,
    pub(crate) header: HeaderSource,
    pub(crate) authorizer: Arc<Authorizer>,
    pub(crate) settings: RpcSettings,
}

impl ClusterService {
    pub(crate) async fn member_list(
        &self,
        call: Call<MemberListRequest>,
    ) -> Result<MemberListResponse> {
        if call.message.linearizable {
            self.consensus.read_barrier().await?;
        }
        self.authorizer.require(Right::User, &call.caller).await?;
        Ok(MemberListResponse {
            // The header has no revision (GEN-3).
            header: self.header.at(0),
            members: self.published.members().to_vec(),
        })
    }

    pub(crate) async fn member_add(
        &self,
        call: Call<MemberAddRequest>,
    ) -> Result<MemberAddResponse> {
        let Call { caller, message } = call;
        let peer_urls = checked_urls(&message.peer_ur_ls)?;
        self.authorizer.require(Right::Root, &caller).await?;
        let origin = self.authorizer.origin(&caller).await?;
        let member = new_member(peer_urls, message.is_learner, SystemTime::now());
        if self.settings.checks_reconfiguration {
            let is_safe = member.is_learner || may_add_voter(&self.voters());
            refuse_if(!is_safe, status::MEMBER_NOT_ENOUGH_STARTED)?;
            self.check_health_for_growth()?;
        }
        let kind = match member.is_learner {
            true => Change::AddLearner,
            false => Change::Add,
        };
        let members = self.change(origin, kind, member.clone()).await?;
        Ok(MemberAddResponse {
            header: self.header.at(0),
            member: Some(member),
            members,
        })
    }

    pub(crate) async fn member_remove(
        &self,
        call: Call<MemberRemoveRequest>,
    ) -> Result<MemberRemoveResponse> {
        let Call { caller, message } = call;
        let origin = self.authorizer.origin(&caller).await?;
        if self.settings.checks_reconfiguration {
            self.check_removal(message.id)?;
        }
        let member = with_id(message.id);
        let members = self.change(origin, Change::Remove, member).await?;
        let header = self.header.at(0);
        Ok(MemberRemoveResponse { header, members })
    }

    pub(crate) async fn member_update(
        &self,
        call: Call<MemberUpdateRequest>,
    ) -> Result<MemberUpdateResponse> {
        let Call { caller, message } = call;
        let mut member = with_id(message.id);
        member.peer_ur_ls = checked_urls(&message.peer_ur_ls)?;
        // Send the current `is_learner`, because etcd members overwrite it along with the URLs.
        member.is_learner = self.is_learner(message.id);
        let origin = self.authorizer.origin(&caller).await?;
        let members = self.change(origin, Change::Update, member).await?;
        let header = self.header.at(0);
        Ok(MemberUpdateResponse { header, members })
    }

    /// `Api::run` has already checked that the caller is root, so a stele leader does not check
    /// again.
    pub(crate) async fn member_promote(
        &self,
        call: Call<MemberPromoteRequest>,
    ) -> Result<MemberPromoteResponse> {
        let members = self.promote(call.message.id, call.caller.token()).await?;
        let header = self.header.at(0);
        Ok(MemberPromoteResponse { header, members })
    }

    /// Followers forward the request, because only the leader knows a learner's progress.
    /// A leader that runs etcd checks the caller's token again.
    async fn promote(&self, id: u64, token: Option<&str>) -> Result<Vec<Member>> {
        let deadline = tokio::time::Instant::now() + self.consensus.request_timeout();
        loop {
            let consensus = self.consensus.status();
            let outcome = if consensus.is_leader {
                self.promote_as_leader(id).await
            } else if consensus.leader == 0 {
                Err(ProposeError::NoLeader.into())
            } else {
                let call = self.peers.member_promote(consensus.leader, id, token);
                match tokio::time::timeout_at(deadline, call).await {
                    Ok(outcome) => outcome.map_err(PromoteError::of_forwarded),
                    Err(_) => Err(ProposeError::Timeout.into()),
                }
            };
            let is_over = tokio::time::Instant::now() + RETRY >= deadline;
            match outcome {
                Err(PromoteError::Transient(_)) if !is_over => tokio::time::sleep(RETRY).await,
                Err(PromoteError::Transient(_)) if self.consensus.status().leader != 0 => {
                    return Err(status::TIMEOUT.into());
                }
                outcome => return Ok(outcome?),
            }
        }
    }

    /// Checks the token of a promotion that arrives in etcd's peer protocol.
    pub(super) async fn require_root(&self, token: Option<&[u8]>) -> Result<()> {
        let caller = token.map(Caller::with_token).unwrap_or_default();
        Ok(self.authorizer.require(Right::Root, &caller).await?)
    }

    /// The leader's part of [`ClusterService::promote`]. Also serves forwarded requests.
    pub(super) async fn promote_as_leader(&self, id: u64) -> Result<Vec<Member>, PromoteError> {
        let outcome = self.promote_ready(id).await;
        // Losing leadership does not count as a failure: the caller retries on the new leader.
        if let Err(refusal) = &outcome
            && self.consensus.status().is_leader
        {
            metrics::SERVER_LEARNER_PROMOTE_FAILURES
                .with_label_values(&[refusal.text()])
                .inc();
        }
        outcome
    }

    async fn promote_ready(&self, id: u64) -> Result<Vec<Member>, PromoteError> {
        self.consensus.read_barrier().await?;
        if !self.consensus.status().is_leader {
            return Err(ProposeError::NotLeader.into());
        }
        let known = self.published.members();
        let member = known.iter().find(|member| member.id == id);
        let member = member.ok_or(status::MEMBER_NOT_FOUND)?;
        if member.is_learner && !self.is_learner_ready(id).await? {
            return Err(status::LEARNER_NOT_READY.into());
        }
        if self.settings.checks_reconfiguration && !may_promote(&self.voters()) {
            return Err(status::MEMBER_NOT_ENOUGH_STARTED.into());
        }
        let promoting = self.change(Origin::Member, Change::Promote, with_id(id));
        let members = promoting.await?;
        metrics::SERVER_LEARNER_PROMOTE_SUCCESSES.inc();
        Ok(members)
    }

    /// Promotes a learner automatically, under stricter rules than for a client's request. The
    /// learner must be healthy, and the healthy voters alone must be a quorum of the enlarged
    /// cluster. A cluster with one voter is exempt from the quorum rule, which it can never meet.
    pub(super) async fn promote_unasked(&self, id: u64) -> Result<Vec<Member>, PromoteError> {
        refuse_if(!self.is_connected(id), status::UNHEALTHY)?;
        self.check_health_for_growth()?;
        self.promote_ready(id).await
    }

    /// Whether a learner has caught up. Waits briefly, since its acknowledgement may be in flight.
    async fn is_learner_ready(&self, id: u64) -> Result<bool, ProposeError> {
        let deadline = tokio::time::Instant::now() + ACKNOWLEDGEMENT_LIMIT;
        loop {
            let matched = self.consensus.matched(id).await?.unwrap_or(0);
            let is_ready = is_ready(matched, self.consensus.status().committed_index);
            if is_ready || tokio::time::Instant::now() >= deadline {
                return Ok(is_ready);
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    fn check_health_for_growth(&self) -> Result<(), Refusal> {
        let voters = self.voters();
        let is_healthy = may_grow(self.connected(&voters), voters.len());
        refuse_if(!is_healthy, status::UNHEALTHY)
    }

    fn check_removal(&self, id: u64) -> Result<(), Refusal> {
        if self.is_learner(id) {
            return Ok(());
        }
        let voters = self.voters();
        if !may_remove_voter(&voters, id) {
            return Err(status::MEMBER_NOT_ENOUGH_STARTED);
        }
        // Removing a member that is already down cannot break the quorum.
        let is_up = id == self.header.member_id || self.peers.connected_for(id).is_some();
        let rest: Vec<Member> = voters.into_iter().filter(|each| each.id != id).collect();
        let loses_quorum = is_up && self.connected(&rest) < quorum(rest.len());
        refuse_if(loses_quorum, status::UNHEALTHY)
    }

    async fn change(
        &self,
        origin: Origin,
        kind: Change,
        member: Member,
    ) -> Result<Vec<Member>, ProposeError> {
        let change = MemberChange {
            kind: kind as i32,
            member: Some(member),
            max_learners: self.settings.max_learners,
        };
        self.consensus.propose(origin, change).await
    }

    fn is_learner(&self, id: u64) -> bool {
        let members = self.published.members();
        members.iter().any(|each| each.id == id && each.is_learner)
    }

    fn voters(&self) -> Vec<Member> {
        let members = self.published.members();
        let voters = members.iter().filter(|member| !member.is_learner);
        voters.cloned().collect()
    }

    /// Counts the healthy members among `members`, including this one.
    fn connected(&self, members: &[Member]) -> usize {
        let is_connected =
            |member: &&Member| member.id == self.header.member_id || self.is_connected(member.id);
        members.iter().filter(is_connected).count()
    }

    /// Whether the peer has been connected for at least `HEALTH_INTERVAL`.
    fn is_connected(&self, id: u64) -> bool {
        let connected_for = self.peers.connected_for(id);
        connected_for.is_some_and(|duration| duration >= HEALTH_INTERVAL)
    }
}

/// Why a learner was not promoted, with the status for the client.
pub(super) enum PromoteError {
    /// A retry may succeed: the leader was unknown, had changed or was unreachable.
    Transient(Status),
    Final(Status),
}

impl PromoteError {
    /// Classifies the failure of a call to the leader. Only the text can tell: "not leader" has the
    /// same code as the final refusals, and a broken connection the same as the leader's timeout.
    fn of_forwarded(error: Status) -> PromoteError {
        let text = error.message();
        let is_unreachable = error.code() == Code::Unavailable && !text.starts_with("etcdserver: ");
        if is_unreachable || [status::NOT_LEADER.text, status::NO_LEADER.text].contains(&text) {
            return PromoteError::Transient(error);
        }
        PromoteError::Final(error)
    }

    pub(super) fn text(&self) -> &str {
        let (PromoteError::Transient(status) | PromoteError::Final(status)) = self;
        status.message()
    }
}

impl From<ProposeError> for PromoteError {
    fn from(error: ProposeError) -> PromoteError {
        match error {
            ProposeError::NotLeader | ProposeError::NoLeader => {
                PromoteError::Transient(error.into())
            }
            _ => PromoteError::Final(error.into()),
        }
    }
}

impl From<Refusal> for PromoteError {
    fn from(refusal: Refusal) -> PromoteError {
        PromoteError::Final(refusal.into())
    }
}

impl From<PromoteError> for Status {
    fn from(error: PromoteError) -> Status {
        let (PromoteError::Transient(status) | PromoteError::Final(status)) = error;
        status
    }
}

fn with_id(id: u64) -> Member {
    Member {
        id,
        ..Member::default()
    }
}

fn quorum(members: usize) -> usize {
    members / 2 + 1
}

fn started(voters: &[Member]) -> usize {
    voters.iter().filter(|each| !each.name.is_empty()).count()
}

/// The voters that have started must be a quorum of the enlarged cluster, because the added
/// voter has not started yet. Adding the second voter is exempt, because a one-member cluster
/// could not grow otherwise.
fn may_add_voter(voters: &[Member]) -> bool {
    let is_second = voters.len() == 1 && started(voters) == 1;
    is_second || started(voters) >= quorum(voters.len() + 1)
}

/// The connected voters must be a quorum of a cluster with one more member, even if that member is
/// a learner (etcdserver/util.go). A single voter is exempt.
fn may_grow(connected: usize, voters: usize) -> bool {
    voters == 1 || connected >= quorum(voters + 1)
}

/// The started voters must be a quorum after the promotion. The learner counts as started, because
/// it has the leader's log.
fn may_promote(voters: &[Member]) -> bool {
    started(voters) + 1 >= quorum(voters.len() + 1)
}

/// At least one voter must remain, and a quorum of the remaining voters must have started.
fn may_remove_voter(voters: &[Member], id: u64) -> bool {
    let rest = voters.iter().filter(|each| each.id != id);
    let rest: Vec<Member> = rest.cloned().collect();
    !rest.is_empty() && started(&rest) >= quorum(rest.len())
}

fn is_ready(matched: u64, leader: u64) -> bool {
    u128::from(matched) * 100 >= u128::from(leader) * u128::from(READY_PERCENT)
}

/// Creates an unstarted member (CLU-1). Its id depends on the time, so a member that is removed and
/// added again gets a new id (CLU-4).
fn new_member(mut peer_urls: Vec<String>, is_learner: bool, now: SystemTime) -> Member {
    peer_urls.sort();
    let seconds = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let digest = Sha1::digest(peer_urls.concat() + &seconds.to_string());
    Member {
        id: u64::from_be_bytes(std::array::from_fn(|position| digest[position])),
        peer_ur_ls: peer_urls,
        is_learner,
        ..Member::default()
    }
}

/// Requires at least one URL, with the same syntax as in flags (CLU-6).
fn checked_urls(urls: &[String]) -> Result<Vec<String>, Refusal> {
    let checked = |url: &String| url.parse::<Url>().map(|url| url.as_str().to_owned());
    match urls.iter().map(checked).collect::<Result<Vec<_>, _>>() {
        Ok(urls) if !urls.is_empty() => Ok(urls),
        _ => Err(status::MEMBER_BAD_URLS),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters(started: usize, all: usize) -> Vec<Member> {
        let member = |number: usize| Member {
            name: if number < started { "m" } else { "" }.to_owned(),
            ..with_id(number as u64 + 1)
        };
        (0..all).map(member).collect()
    }

    /// Covers CLU-7.
    #[test]
    fn a_voter_is_added_only_if_the_started_ones_stay_a_quorum() {
        assert!(may_add_voter(&voters(1, 1)), "the second one");
        assert!(!may_add_voter(&voters(1, 2)));
        assert!(may_add_voter(&voters(2, 2)));
        assert!(!may_add_voter(&voters(2, 3)));
        assert!(may_add_voter(&voters(3, 3)));
        assert!(may_add_voter(&voters(3, 4)));
        assert!(!may_add_voter(&voters(0, 1)));
    }

    /// Covers CLU-7, following etcd's TestCtlV3MemberAddAsLearnerWithOneMemberDown.
    #[test]
    fn a_member_is_added_while_the_connected_ones_stay_a_quorum() {
        assert!(may_grow(1, 1));
        assert!(may_grow(2, 2) && !may_grow(1, 2));
        assert!(may_grow(3, 3) && !may_grow(2, 3));
        assert!(may_grow(3, 4) && !may_grow(2, 4));
        assert!(may_grow(4, 5) && !may_grow(3, 5));
    }

    /// Covers CLU-8.
    #[test]
    fn a_voter_is_removed_only_if_the_started_ones_stay_a_quorum() {
        assert!(!may_remove_voter(&voters(1, 1), 1), "the last one");
        assert!(!may_remove_voter(&voters(1, 2), 1));
        assert!(may_remove_voter(&voters(1, 2), 2), "it has never started");
        assert!(may_remove_voter(&voters(2, 3), 3));
        assert!(!may_remove_voter(&voters(2, 3), 1));
        assert!(may_remove_voter(&voters(3, 3), 9), "unknown");
    }

    /// Covers CLU-10.
    #[test]
    fn a_learner_is_promoted_when_it_is_close_to_the_leader() {
        assert!(is_ready(90, 100) && is_ready(100, 100));
        assert!(!is_ready(89, 100) && !is_ready(0, 1));
        assert!(is_ready(u64::MAX, u64::MAX));
        assert!(may_promote(&voters(1, 1)));
        assert!(!may_promote(&voters(1, 3)));
    }

    /// Covers CLU-6. `net::Url` defines the syntax.
    #[test]
    fn every_url_of_a_peer_is_checked() {
        let check = |urls: [&str; 2]| checked_urls(&urls.map(String::from));
        let kept = check(["HTTPS://[::1]:2380", " unix://a"]).unwrap();
        assert_eq!(kept, ["https://[::1]:2380", "unix://a"]);
        assert_eq!(checked_urls(&[]), Err(status::MEMBER_BAD_URLS));
        for bad in ["", "a:1", "http://a:1/"] {
            assert_eq!(check(["http://a:1", bad]), Err(status::MEMBER_BAD_URLS));
        }
    }

    /// CLU-4, recorded from etcd 3.7.1.
    #[test]
    fn the_id_of_a_new_member_depends_on_its_sorted_urls_and_the_time() {
        let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        let id_at = |time| new_member(vec!["http://127.0.0.1:21480".into()], true, at(time)).id;
        assert_eq!(id_at(1_795_203_247), 0x0fb1_7a96_4969_e09a);
        assert_ne!(id_at(1_795_203_247), id_at(1_795_203_248));
        let member = new_member(vec!["http://b:1".into(), "http://a:1".into()], true, at(0));
        assert_eq!(member.peer_ur_ls, ["http://a:1", "http://b:1"]);
    }
}
