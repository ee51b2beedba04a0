//! Adds a server that asks to join as a learner, in place of the member that has its URL.
//!
//! That member is removed only if its own URL answers with the requested new id. So it is gone
//! for certain, and neither a second server with the same options nor a delayed request can remove
//! a live member. Removing a member that is gone never costs the quorum.

use tokio::sync::Mutex;
use tracing::{info, warn};

use crate::cluster::peers::Peers;
use crate::cluster::peers::requests::{JoinRequest, MemberInfo, PeerState};
use crate::config::Config;
use crate::net::Url;
use crate::node::repair::MemberData;
use crate::proto::etcdserverpb::Member;
use crate::state::machine::command::{MemberChange, MemberChangeKind as Change, Origin};
use crate::state::storage::data_dir::FORMAT_VERSION;

pub(in crate::node) struct Admitter {
    /// The cluster token that a request must have. Without `auto` it is `None`, and all are refused.
    token: Option<String>,
    peers: Peers,
    one_at_a_time: Mutex<()>,
}

impl Admitter {
    pub(in crate::node) fn new(config: &Config, peers: Peers) -> Admitter {
        let token = config
            .initial
            .is_auto
            .then(|| config.initial.cluster_token.clone());
        Admitter {
            token,
            peers,
            one_at_a_time: Mutex::new(()),
        }
    }

    pub(in crate::node) async fn admit(
        &self,
        member: &MemberData,
        request: JoinRequest,
    ) -> Result<(), String> {
        let _guard = self
            .one_at_a_time
            .try_lock()
            .or(Err("it is admitting another member"))?;
        self.check(member, &request)?;
        member
            .consensus
            .read_barrier()
            .await
            .map_err(|error| error.to_string())?;

        // Call back, to check that the sender is the server at these URLs.
        let new = request.member;
        let former = self.member_to_replace(member, &new)?;
        let urls = &former.as_ref().unwrap_or(&new).urls;
        match member.inquiry.peer_state(urls).await {
            Ok((_, PeerState::Joining { id })) if id == new.id => {}
            Ok((url, _)) => return Err(format!("another server answers at {url}")),
            Err(error) => return Err(format!("it cannot call back: {error}")),
        }

        let new_id = format!("{:x}", new.id);
        if let Some(MemberInfo { id, .. }) = former {
            let removed = Member {
                id,
                ..Member::default()
            };
            propose_change(member, Change::Remove, removed).await?;
            warn!(
                removed = format!("{id:x}"),
                new_id, "removed a member that has lost its data"
            );
        }

        // As after `member add`, the name appears when the member has started.
        let learner = MemberInfo {
            name: String::new(),
            is_learner: true,
            ..new
        };
        propose_change(member, Change::AddLearner, learner.into()).await?;
        info!(new_id, "added a learner that has asked to join");
        Ok(())
    }

    fn check(&self, member: &MemberData, request: &JoinRequest) -> Result<(), &'static str> {
        let MemberInfo { id, urls, .. } = &request.member;
        let Some(token) = &self.token else {
            return Err("it does not run with --initial-cluster-state auto");
        };
        if *token != request.token {
            return Err("it has another --initial-cluster-token");
        }
        if request.cluster_id != member.identity.cluster_id {
            return Err("it belongs to another cluster");
        }
        if request.data_format < FORMAT_VERSION {
            return Err("it runs a later release; upgrade this member");
        }
        if member.published.has_etcd() {
            return Err("some member runs etcd; use `etcdctl member add`");
        }
        if *id == 0 || urls.iter().any(|url| url.parse::<Url>().is_err()) {
            return Err("invalid id or peer URL");
        }
        Ok(())
    }

    /// Returns the member that has a URL of `new`. Fails if that member is still connected, or if
    /// only the name of `new` is in use.
    fn member_to_replace(
        &self,
        member: &MemberData,
        new: &MemberInfo,
    ) -> Result<Option<MemberInfo>, String> {
        let members = member.members();
        let same_url = members.iter().find(|listed| listed.shares_url(&new.urls));
        let same_name = members.iter().find(|listed| listed.name == new.name);
        match (same_url, same_name) {
            (Some(MemberInfo { id, .. }), _) if self.peers.connected_for(*id).is_some() => Err(
                format!("member {id:x} has the same URL, and is still connected"),
            ),
            (None, Some(MemberInfo { id, urls, .. })) => Err(format!(
                "member {id:x} has the same name, at {}; run `etcdctl member remove {id:x}` if it \
                 is gone, or choose another --name",
                urls.join(",")
            )),
            _ => Ok(same_url.cloned()),
        }
    }
}

async fn propose_change(member: &MemberData, kind: Change, changed: Member) -> Result<(), String> {
    let change = MemberChange {
        kind: kind as i32,
        member: Some(changed),
        // A standby must not keep a voter from being replaced.
        max_learners: u32::MAX,
    };
    let members = member.consensus.propose(Origin::Member, change).await;
    members.map(drop).map_err(|error| error.to_string())
}
