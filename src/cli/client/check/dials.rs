//! The part of `check cluster` that asks each member whether it can dial all others.
//!
//! A member can live on the connections that its peers open. In a move from etcd, that would hide the
//! fault until the last etcd is gone.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use crate::cli::client::member::{FoundMember, member_name};
use crate::cli::client::metrics_page::DIAL_FAILURE_HINT;

/// A peer that has just started is dialled within this time.
const PATIENCE: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(250);

/// Returns a line for each lasting failure.
pub(super) async fn failures(members: &[FoundMember<'_>]) -> Vec<String> {
    let asking = members.iter().map(|member| failures_of(member, members));
    join_all(asking).await.concat()
}

/// Reads the member's metrics until they show no failure, or the patience has run out.
async fn failures_of(member: &FoundMember<'_>, peers: &[FoundMember<'_>]) -> Vec<String> {
    let own = member_name(member.member);
    let deadline = Instant::now() + PATIENCE;
    loop {
        let Some(page) = member.metrics().await else {
            eprintln!(
                "Warning: cannot tell whether member {own} can dial its peers, because its client \
                 URLs serve no /metrics"
            );
            return Vec::new();
        };

        let mut lines = Vec::new();
        for peer in peers.iter().filter(|peer| page.cannot_dial(peer.member.id)) {
            let peer = member_name(peer.member);
            lines.push(format!(
                "member {own} cannot dial {peer}; {DIAL_FAILURE_HINT}"
            ));
        }
        if lines.is_empty() || Instant::now() >= deadline {
            return lines;
        }
        sleep(PAUSE).await;
    }
}
