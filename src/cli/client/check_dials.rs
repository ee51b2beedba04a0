//! The part of `check cluster` that asks each member whether it can dial all others.
//!
//! A member can live on the connections that its peers open. In a move from etcd, that would hide the
//! fault until the last etcd is gone.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::metrics_page::{DIAL_FAILURE_HINT, MetricsPage};
use super::{CALL_TIMEOUT, ClientOptions, Connector, member_name};
use crate::cli::print::printable;
use crate::proto::client::etcdserverpb::Member;

/// A peer that has just started is dialled within this time.
const PATIENCE: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(250);

/// Returns a line for each lasting failure. The caller must know that all members run.
pub(super) async fn failures(
    client: &ClientOptions,
    connector: &Connector,
    members: &[Member],
) -> Vec<String> {
    let asking = members.iter().map(async |member| {
        let Some(page) = settled_page(client, connector, member, members).await else {
            eprintln!(
                "Warning: cannot tell whether member {} can dial its peers, because its client URLs \
                 serve no /metrics",
                printable(member_name(member).as_bytes())
            );
            return Vec::new();
        };

        let failing = members.iter().filter(|peer| page.cannot_dial(peer.id));
        let own = member_name(member);
        let line = |peer| format!("member {own} cannot dial {}; {DIAL_FAILURE_HINT}", member_name(peer));
        failing.map(|peer| printable(line(peer).as_bytes())).collect()
    });
    join_all(asking).await.concat()
}

/// Reads the member's metrics until they show no failure, or the patience has run out.
async fn settled_page(
    client: &ClientOptions,
    connector: &Connector,
    member: &Member,
    peers: &[Member],
) -> Option<MetricsPage> {
    let deadline = Instant::now() + PATIENCE;
    for url in member.client_ur_ls.iter().flat_map(|url| client.url(url)) {
        while let Ok(Some(page)) = timeout(CALL_TIMEOUT, MetricsPage::fetch(connector, &url)).await
        {
            let is_failing = peers.iter().any(|peer| page.cannot_dial(peer.id));
            if !is_failing || Instant::now() >= deadline {
                return Some(page);
            }
            sleep(PAUSE).await;
        }
    }
    None
}
