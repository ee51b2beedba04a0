//! `--initial-cluster-state auto`: a member without usable data finds its place by asking the others.
//!
//! Two rules keep this safe: such a member never gets an old id, and silence never permits founding.
//! Only the member with the lowest URL founds, and it founds a cluster of one. So founding needs no
//! agreement, and the other members join like any replacement.
//!
//! This file asks and waits, `decision` draws the conclusion, `admitting` is the cluster's side of a
//! join, and `settling` makes the new member a voter.

pub(super) mod admitting;
mod decision;
pub(super) mod settling;

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tracing::{info, warn};

use super::discovery::first_start;
use super::listeners::{Listeners, bind};
use super::opening::loading::FirstState;
use super::opening::restoring::{self, NotRestored};
use super::repair::records::{self, Repaired};
use super::repair::{ROUND, Reminder};
use super::{StartError, settings};
use crate::api::rpc::{SERVER_VERSION, STORAGE_VERSION};
use crate::api::web;
use crate::cluster::peers::PeerInquiry;
use crate::cluster::peers::questions::{
    self, Applicant, MemberReport, PeerStanding, Question, Seat,
};
use crate::config::{Config, FirstStart};
use crate::net::listener::PortServices;
use crate::state::machine::members::{Identity, Start};
use crate::state::storage::data_dir::FORMAT_VERSION;
use decision::{Course, Seeker};

pub(super) const WITHOUT_QUORUM: &str = "if no quorum is left, start the member with the newest \
     data with --force-new-cluster, which accepts the loss";

/// A founder first listens for members that its list lacks. They would dial it twice a second.
const LISTEN_TIME: Duration = Duration::from_secs(2);

/// What a member knows of the cluster in which it can no longer use its id.
pub(super) struct Former {
    pub(super) cluster_id: Option<u64>,
    pub(super) peers: Vec<Vec<String>>,
}

/// Waits until this member has founded a cluster or was added to one. Meanwhile it tells the others
/// its standing on the peer port.
pub(super) async fn enter(
    config: &Config,
    former: Option<Former>,
) -> Result<FirstState, StartError> {
    let (own, others) = listed(config).await?;
    let seeker = Seeker::new(&own, &others, &config.initial.cluster_token, former);
    let (standing, shown) = watch::channel(seeker.standing());
    let seeker = Arc::new(Mutex::new(seeker));
    let called = seeker.clone();
    let service = questions::waiting_service(shown, move |urls| called.lock().hear_of(&urls));
    let state = web::RouteState::new(SERVER_VERSION, STORAGE_VERSION);
    let router = web::peer_router(state, service);
    let (mut listeners, ports) = (Listeners::default(), bind(config, &config.listen.peer)?);
    listeners.serve_peers(
        ports,
        PortServices::from_router(router),
        config,
        &Handle::current(),
    );
    let first = seek(config, own, &seeker, &standing).await;
    listeners.shutdown.cancel();
    listeners.drain().await;
    Ok(first)
}

async fn seek(
    config: &Config,
    own: Seat,
    seeker: &Mutex<Seeker>,
    standing: &watch::Sender<PeerStanding>,
) -> FirstState {
    let (inquiry, mut reminder) = (settings::inquiry(config), Reminder::default());
    let (began, mut prepared) = (Instant::now(), None);
    loop {
        let peers = seeker.lock().peers().to_vec();
        let heard = inquiry.standings(&peers).await;
        let (course, mut reasons) = (seeker.lock().decide(heard), Vec::new());
        // A restore takes long, so the peers must still be empty after it.
        if let (Some(first), Course::Found) = (prepared.take(), &course) {
            info!("founding a cluster, because all listed members are empty");
            return first;
        }
        match course {
            Course::Found if began.elapsed() > LISTEN_TIME => {
                prepared = prepare_founding(config, own.clone()).await.ok();
                continue;
            }
            Course::Found | Course::AskAgain => {}
            Course::Wait(why) => reasons = why,
            Course::Join(members) => {
                for (url, report) in members {
                    let applicant = applicant(config, &own, &report);
                    standing.send_replace(PeerStanding::Joining {
                        id: applicant.seat.id,
                    });
                    match join(&inquiry, &url, applicant).await {
                        Ok(first) => {
                            if report.seats.iter().any(|seat| seat.shares_url(&own.urls))
                                && !seeker.lock().has_data
                            {
                                warn!("replaced this member, whose directory was empty");
                                records::measure(Repaired::Member);
                            }
                            return first;
                        }
                        Err(reason) => reasons.push(reason),
                    }
                }
                standing.send_replace(seeker.lock().standing());
            }
        }
        let reasons = reasons.join("; ");
        if !reasons.is_empty() && reminder.is_due(&reasons) {
            warn!(reasons, "waiting to enter the cluster");
        }
        tokio::time::sleep(ROUND).await;
    }
}

async fn prepare_founding(config: &Config, own: Seat) -> Result<FirstState, NotRestored> {
    let identity = Identity {
        cluster_id: rand::random_range(1..=u64::MAX),
        member_id: settling::voter_id(),
    };
    let members = vec![
        Seat {
            id: identity.member_id,
            ..own
        }
        .into(),
    ];
    Ok(FirstState {
        start: Start::NewCluster,
        restored: restoring::attempt(config, &config.data_dir, identity, &members).await?,
        identity,
        members,
    })
}

fn applicant(config: &Config, own: &Seat, cluster: &MemberReport) -> Applicant {
    let former = cluster.seats.iter().find(|seat| seat.shares_url(&own.urls));
    let id = match former.is_some_and(|seat| seat.is_learner && !settling::is_voter_id(seat.id)) {
        true => settling::voter_id() ^ 1,
        false => settling::voter_id(),
    };
    Applicant {
        cluster_id: cluster.cluster_id,
        seat: Seat { id, ..own.clone() },
        token: config.initial.cluster_token.clone(),
        data_format: FORMAT_VERSION,
    }
}

async fn join(
    inquiry: &PeerInquiry,
    url: &str,
    applicant: Applicant,
) -> Result<FirstState, String> {
    let identity = Identity {
        cluster_id: applicant.cluster_id,
        member_id: applicant.seat.id,
    };
    let seats: Vec<Seat> = inquiry.ask_json(url, &Question::Join(applicant)).await?;
    info!(through = url, "joined the cluster as a learner");
    let members = seats.into_iter().map(Into::into).collect();
    Ok(FirstState {
        start: Start::Joining,
        restored: None,
        identity,
        members,
    })
}

/// This member and the others, as the options list them. Their ids are not used.
async fn listed(config: &Config) -> Result<(Seat, Vec<Seat>), StartError> {
    let FirstStart::New(listed) = first_start(config).await? else {
        unreachable!("only `existing` joins under a given id");
    };
    let seats = listed.members.iter().map(Seat::from);
    let (mut own, others): (Vec<_>, _) =
        seats.partition(|seat| seat.id == listed.identity.member_id);
    Ok((own.remove(0), others))
}
