//! The second step of a pass: asks the peers. With `auto`, it also answers their requests.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::decision::{ClusterState, DiskState, PassHistory};
use super::inspection::UnusableData;
use super::survey::{ClusterView, PeerSurvey};
use crate::api::rpc::{SERVER_VERSION, STORAGE_VERSION};
use crate::api::web;
use crate::cluster::peers::PeerInquiry;
use crate::cluster::peers::requests::{self, MemberInfo, PeerReply, PeerState};
use crate::config::{Config, Discovery, FirstStart};
use crate::net::listener::PortServices;
use crate::node::discovery::first_start;
use crate::node::listeners::{Listeners, bind};
use crate::node::{StartError, auto, settings};

/// A starting member's requests to its peers, and its own peer port. The port stays open between
/// passes, because the peers would take a closed port for a stopped member.
pub(super) struct PeerContact {
    /// This member, as the options describe it. Its id is not used.
    pub(super) own: MemberInfo,
    pub(super) inquiry: PeerInquiry,
    /// What this member tells its peers about itself.
    pub(super) reply: watch::Sender<Option<PeerState>>,
    survey: Arc<Mutex<PeerSurvey>>,
    /// Why the options list no peers. A member that has recorded its peers does not need the list.
    list_error: Option<StartError>,
    listeners: Listeners,
}

impl PeerContact {
    pub(super) async fn open(config: &Config) -> Result<PeerContact, StartError> {
        let mut list_error = None;
        let (own, peers) = match listed(config).await {
            Ok(listed) => listed,
            Err(error) => {
                list_error = Some(error);
                (advertised(config), Vec::new())
            }
        };

        let survey = PeerSurvey::new(own.urls.clone(), peers, &config.initial.cluster_token);
        let mut contact = PeerContact {
            own,
            inquiry: settings::inquiry(config),
            reply: watch::Sender::new(None),
            survey: Arc::new(Mutex::new(survey)),
            list_error,
            listeners: Listeners::default(),
        };
        if config.initial.is_auto {
            contact.listen(config)?;
        }
        Ok(contact)
    }

    fn listen(&mut self, config: &Config) -> Result<(), StartError> {
        let survey = self.survey.clone();
        let on_caller = move |urls: Vec<String>| survey.lock().add_peer(&urls);
        let service = requests::waiting_service(self.reply.subscribe(), on_caller);
        let state = web::RouteState::new(SERVER_VERSION, STORAGE_VERSION);
        let routes = web::peer_router(state, &config.access.origins, service);
        let services = PortServices::from_router(routes);
        let ports = bind(config, &config.listen.peer)?;
        self.listeners
            .serve_peers(ports, services, config, &Handle::current());
        Ok(())
    }

    pub(super) async fn close(self) {
        self.listeners.shutdown.cancel();
        self.listeners.drain().await;
    }

    pub(super) fn peers(&self) -> Vec<Vec<String>> {
        self.survey.lock().peers().to_vec()
    }

    pub(super) fn update_reply(&self, history: &PassHistory) {
        self.reply
            .send_replace(self.survey.lock().own_reply(history));
    }

    /// Asks the peers on behalf of a member that has no data.
    pub(super) async fn ask_as_empty(&mut self) -> Result<ClusterView, StartError> {
        if let Some(error) = self.list_error.take() {
            return Err(error);
        }
        let replies = self.inquiry.peer_states(&self.peers()).await;
        Ok(self.survey.lock().evaluate(None, &replies))
    }

    /// Asks the peers on behalf of a member with unusable data, unless no repair is possible.
    pub(super) async fn ask_as_damaged(&self, config: &Config, data: &UnusableData) -> ClusterView {
        let cannot_help = |reasons| ClusterView::without_leader(ClusterState::CannotHelp, reasons);
        let has_peers = match (&data.peers, &self.list_error) {
            _ if config.cluster.is_forced_new => false,
            (Some(recorded), _) => !recorded.is_empty(),
            (None, None) => !self.peers().is_empty(),
            (None, Some(error)) => {
                return cannot_help(vec![format!("a repair needs the peers, but {error}")]);
            }
        };
        let lacks_id_for_store =
            matches!(data.state, DiskState::BadStore(_)) && data.identity.is_none();
        if !has_peers || lacks_id_for_store {
            return cannot_help(Vec::new());
        }
        if let Some(reason) = &data.repair_refusal {
            return cannot_help(vec![reason.clone()]);
        }

        for urls in data.peers.iter().flatten() {
            self.survey.lock().add_peer(urls);
        }
        let replies = self.inquiry.peer_states(&self.peers()).await;
        // A member of another history must not cause this one to set its data aside.
        let of_same_history = |reply: PeerReply| {
            let (url, state) = reply?;
            if let PeerState::Member(report) = &state {
                report.check_history(&url, data.history_id)?;
            }
            Ok((url, state))
        };
        let replies = Vec::from_iter(replies.into_iter().map(of_same_history));
        self.survey.lock().evaluate(data.identity, &replies)
    }
}

/// This member, and the URLs of each other member that the options list.
async fn listed(config: &Config) -> Result<(MemberInfo, Vec<Vec<String>>), StartError> {
    if config.initial.is_auto {
        let (own, others) = auto::listed(config).await?;
        return Ok((own, others.into_iter().map(|other| other.urls).collect()));
    }
    // Asking a discovery service would register this member again.
    if matches!(config.initial.discovery, Some(Discovery::Service(_))) {
        return Ok((advertised(config), Vec::new()));
    }
    let urls = match first_start(config).await? {
        FirstStart::New(new) => new.other_urls(),
        FirstStart::Existing(joining) => joining.other_urls(),
    };
    let peers = urls.into_iter().map(|url| vec![url]).collect();
    Ok((advertised(config), peers))
}

fn advertised(config: &Config) -> MemberInfo {
    MemberInfo {
        id: 0,
        name: config.name.clone(),
        urls: config
            .initial
            .peer_urls
            .iter()
            .map(ToString::to_string)
            .collect(),
        is_learner: false,
    }
}
