//! Warns if the `--initial-cluster` options would fail this member after the loss of its data.
//!
//! With `auto` or `--stele-archive-restore`, they are read again on that day, and nothing else shows
//! that they are out of date. The member list is compared only once it has stopped changing.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::warn;

use crate::archive::ArchiveOwner;
use crate::config::Config;
use crate::limits::shared_timer::next_round;
use crate::limits::tasks;
use crate::net::Url;
use crate::proto::etcdserverpb::Member;
use crate::state::machine::Published;

const POLL: Duration = Duration::from_secs(1);

/// A member that catches up passes through old member lists.
const SETTLE_TIME: Duration = Duration::from_secs(10);

/// A listed member may be absent for this long, while the cluster forms or the member is replaced.
/// A warning is repeated as often.
const ABSENCE_TIME: Duration = Duration::from_secs(60 * 60);

/// The cluster that the options describe.
pub(in crate::node) fn archive_owner(config: &Config) -> ArchiveOwner {
    let initial = &config.initial;
    // A member with data may run with a malformed list. `watch` reports that.
    let listed = initial.members(&config.name).unwrap_or_default();
    let urls = listed.values().flatten().chain(&initial.peer_urls);
    ArchiveOwner::new(&initial.cluster_token).with_urls(urls.map(Url::to_string))
}

pub(in crate::node) async fn watch(config: Config, own_id: u64, published: Arc<Published>) {
    let option = if config.restores_archive {
        "--stele-archive-restore"
    } else if config.initial.is_auto {
        "--initial-cluster-state auto"
    } else {
        return;
    };
    let mut members = published.members();
    let mut changed_at = Instant::now();
    let mut due = SETTLE_TIME;
    loop {
        next_round(POLL).await;
        if published.members() != members {
            members = published.members();
            changed_at = Instant::now();
            due = SETTLE_TIME;
        }

        let stable_for = changed_at.elapsed();
        if stable_for < due {
            continue;
        }
        due = stable_for + ABSENCE_TIME;

        let mut peers = members.to_vec();
        peers.retain(|member| member.id != own_id);
        let config = config.clone();
        match tasks::spawn_blocking(move || problem(&config, &peers, stable_for)).await {
            Ok(None) => {}
            Ok(Some(problem)) => warn!(
                problem,
                "{option} would not work reliably after a loss of data; correct the options of \
                 every member, and restart one at a time"
            ),
            Err(error) => warn!(%error, "cannot compare --initial-cluster with the member list"),
        }
    }
}

/// Returns how the options differ from the cluster, whose other members are `peers`. May block on DNS.
fn problem(config: &Config, peers: &[Member], stable_for: Duration) -> Option<String> {
    let is_voting = |peer: &&Member| !peer.is_learner && !peer.name.is_empty();
    let voters: Vec<_> = peers.iter().filter(is_voting).collect();
    if config.initial.joins_existing || !(config.initial.is_auto || voters.is_empty()) {
        return Some("--initial-cluster-state must be auto".to_owned());
    }
    if config.initial.discovery.is_some() {
        return None;
    }

    let mut listed = match config.initial.members(&config.name) {
        Ok(listed) => listed,
        Err(error) => return Some(error.to_string()),
    };
    if listed.remove(&config.name).is_none() {
        return Some(format!(
            "--initial-cluster lacks this member, {}",
            config.name
        ));
    }
    // An empty member makes the same checks, which include its own URLs.
    if let Err(error) = config.initial.start(&config.name) {
        return Some(error.to_string());
    }

    for voter in voters {
        if !listed.values().any(|urls| is_at(voter, urls)) {
            let urls = voter.peer_ur_ls.join(",");
            return Some(format!("--initial-cluster lacks {}={urls}", voter.name));
        }
    }
    for (name, urls) in listed {
        if stable_for >= ABSENCE_TIME && !peers.iter().any(|peer| is_at(peer, &urls)) {
            return Some(format!(
                "--initial-cluster has {name}={}, which is not a member",
                urls[0]
            ));
        }
    }
    None
}

fn is_at(member: &Member, urls: &[Url]) -> bool {
    let is_listed = |own: Url| urls.iter().any(|url| url.is_same_place(&own));
    member
        .peer_ur_ls
        .iter()
        .any(|text| text.parse().is_ok_and(is_listed))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{self, Action};

    #[test]
    fn only_a_lasting_difference_is_a_problem() {
        let voter = |port: u16| Member {
            name: format!("m{port}"),
            peer_ur_ls: vec![format!("http://127.0.0.1:{port}")],
            ..Member::default()
        };
        let learner = |port| Member {
            is_learner: true,
            ..voter(port)
        };
        let unstarted = |port| Member {
            name: String::new(),
            ..voter(port)
        };
        for (state, peers, stable_for, expected) in [
            ("auto", vec![voter(2)], ABSENCE_TIME, "none"),
            ("auto", vec![], SETTLE_TIME, "none"),
            ("auto", vec![learner(2)], ABSENCE_TIME, "none"),
            ("auto", vec![learner(3), unstarted(4)], SETTLE_TIME, "none"),
            ("auto", vec![], ABSENCE_TIME, "has m2="),
            ("auto", vec![voter(3)], SETTLE_TIME, "lacks m3="),
            ("existing", vec![], SETTLE_TIME, "must be auto"),
            ("new", vec![voter(2)], SETTLE_TIME, "must be auto"),
        ] {
            let args = [
                "--initial-cluster=default=http://localhost:2380,m2=http://localhost:2".to_owned(),
                format!("--initial-cluster-state={state}"),
            ];
            let Ok(Action::Serve(config)) = config::read(args, []) else {
                panic!("the options are valid");
            };
            let found = problem(&config, &peers, stable_for).unwrap_or("none".to_owned());
            assert!(found.contains(expected), "{state} {peers:?}: {found}");
        }
    }
}
