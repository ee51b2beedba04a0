//! Reads a member's `/metrics` through its client URL.

use http::Request;
use http_body_util::{BodyExt as _, Limited};
use tonic::body::Body;

use super::Connector;
use crate::net::Url;

/// etcd's page takes about 200 kB.
const MAX_PAGE_BYTES: usize = 16 << 20;

pub(super) const DIAL_FAILURE_HINT: &str =
    "its log has the cause, in `failed to connect to a member`";

#[derive(Default)]
pub(super) struct MetricsPage(pub(super) String);

impl MetricsPage {
    /// `None` if the port serves no metrics, as with `--listen-client-http-urls`.
    pub(super) async fn fetch(connector: &Connector, url: &Url) -> Option<MetricsPage> {
        let mut link = connector.dialer.dial_http1(url).await.ok()?;
        let request = Request::get("/metrics").body(Body::empty()).ok()?;
        let response = link.send(request).await.ok()?;
        if !response.status().is_success() {
            return None;
        }

        let page = Limited::new(response.into_body(), MAX_PAGE_BYTES).collect();
        let page = page.await.ok()?.to_bytes();
        String::from_utf8(page.into()).ok().map(MetricsPage)
    }

    /// The rest of the first line that begins with `start`.
    pub(super) fn after(&self, start: &str) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(start))
    }

    pub(super) fn is_of(&self, member: u64) -> bool {
        self.after(&format!("etcd_server_id{{server_id=\"{member:x}\"}} ")) == Some("1")
    }

    pub(super) fn sync_seconds(&self) -> Option<f64> {
        self.after("stele_disk_sync_seconds ")?.parse().ok()
    }

    pub(super) fn has_late_volume(&self) -> bool {
        self.after("stele_data_dir_replaced ") == Some("1")
    }

    pub(super) fn cannot_dial(&self, peer: u64) -> bool {
        self.after(&format!("stele_peer_dial_failing{{To=\"{peer:x}\"}} ")) == Some("1")
    }

    pub(super) fn received_bytes(&self, peer: u64) -> Option<f64> {
        let series = format!("etcd_network_peer_received_bytes_total{{From=\"{peer:x}\"}} ");
        self.after(&series)?.parse().ok()
    }

    /// Whether a connection works, whichever side has opened it. `own` is the id of the page's member.
    pub(super) fn is_connected(&self, own: u64, peer: u64) -> bool {
        let labels = format!("Local=\"{own:x}\",Remote=\"{peer:x}\"");
        self.after(&format!("etcd_network_active_peers{{{labels}}} ")) == Some("1")
    }
}
