//! etcd's protocol between members (etcd's server/etcdserver/api/rafthttp), for 3.5 to 3.7.
//!
//! It is HTTP/1.1 on the peer port. The *receiver* of messages opens the streams: it sends a GET,
//! and reads messages from a response that never ends. Without a stream, each message is a POST.
//!
//! ```text
//!  this member                                        etcd
//!  session   ── GET /raft/stream/{message,msgapp} ──>
//!            <── etcd's messages ─────────────────────
//!  endpoint  <── GET /raft/stream/{message,msgapp} ───
//!  stream    ── our messages ────────────────────────>
//!  session   ── POST /raft, while there is no stream ─>
//! ```
//!
//! The stream `message` carries the fast lane (heartbeats, votes, responses and reads), and
//! `msgapp` carries the bulk lane (appends and proposals).
//!
//! | file | owns |
//! |---|---|
//! | `link` | requests to one peer, and the connections that they use |
//! | `calls` | the requests besides raft's messages: leases, promotion, hashes, snapshots |
//! | `session` | reading a peer's streams, and sending to it |
//! | `endpoint` | the paths that peers request from this member |
//! | `stream` | a stream that a peer has opened to this member |
//! | `releases` | refusing etcd below 3.5, and new members with an old patch release |
//! | `tunnel` | stele's own calls, to a peer that runs stele behind an HTTP/1.1 proxy |
//! | `withholding` | the entries and responses that etcd must not get |
//! | `codec` | the encoding of messages in streams |
//! | `body_reader` | reading a body in parts |
//! | `call_encoding` | the JSON and protobuf bodies of calls |
//! | `joining` | asking the peers before this member takes part in the cluster |

mod body_reader;
mod call_encoding;
mod calls;
mod codec;
mod endpoint;
mod joining;
mod link;
mod releases;
mod session;
mod stream;
#[cfg(test)]
mod tests;
pub(super) mod tunnel;
mod withholding;

use std::time::Duration;

pub(crate) use body_reader::BodyReader;
pub(super) use endpoint::service;
pub(in crate::cluster::peers) use joining::caller_urls;
pub(crate) use joining::{PeerInquiry, members_of};
pub(crate) use link::EtcdLink;
pub(super) use releases::PeerReleases;
pub(super) use session::EtcdSession;
pub(super) use stream::EtcdStream;
pub(super) use withholding::{Withheld, withhold};

/// etcd gives up on a stream or a request after this much silence, and so do we.
const SILENCE_LIMIT: Duration = Duration::from_secs(5);

/// The names of the headers. Ids are hexadecimal.
mod header {
    pub(super) const CLUSTER_ID: &str = "x-etcd-cluster-id";
    pub(super) const FROM: &str = "x-server-from";
    pub(super) const TO: &str = "x-raft-to";
    pub(super) const PEER_URLS: &str = "x-peerurls";
    pub(super) const VERSION: &str = "x-server-version";
    pub(super) const MIN_CLUSTER_VERSION: &str = "x-min-cluster-version";
    /// Only stele sends this header, in requests and in responses.
    pub(super) const STELE: &str = "x-stele-peer-version";

    pub(super) fn text<'a>(headers: &'a http::HeaderMap, name: &str) -> Option<&'a str> {
        headers.get(name)?.to_str().ok()
    }

    pub(super) fn id(headers: &http::HeaderMap, name: &str) -> Option<u64> {
        u64::from_str_radix(text(headers, name)?, 16).ok()
    }
}

/// Whether peers that run stele are treated like etcd. Tests and benchmarks turn this on with the
/// failpoint `peers_speak_etcd`.
pub(super) fn is_forced() -> bool {
    fail::fail_point!("peers_speak_etcd", |_| true);
    false
}
