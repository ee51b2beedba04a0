//! The metadata that identifies both sides of each call between members.
//!
//! | key | value |
//! |---|---|
//! | `stele-cluster-id` | the caller's cluster id, hexadecimal; with `other-cluster`, the receiver's |
//! | `stele-from`, `stele-to` | member ids, hexadecimal |
//! | `stele-peer-version` | version of the peer protocol, decimal |
//! | `stele-peer-urls` | the caller's peer URLs, separated by commas |
//! | `stele-lane` | on a call for raft's messages: `fast` or `bulk` |
//! | `stele-refusal` | in a response: `removed` or `other-cluster` |
//!
//! etcd's protocol has the same information in other headers ([`super::etcd`]).
//!
//! A wrong URL or a replaced data directory can send a call to the wrong cluster or member.
//! Accepting its messages would mix two raft groups (see `checkClusterCompatibility` in etcd's
//! server/etcdserver/api/rafthttp).

use http::{HeaderMap, HeaderName, HeaderValue};
use thiserror::Error;
use tonic::Status;
use tonic::metadata::{MetadataMap, MetadataValue};

use super::lane::LaneKind;
use super::{LocalMember, TransportSettings};
use crate::net::Url;
use crate::state::machine::HistoryId;

/// Raise this when a release becomes unable to share a cluster with the previous one.
pub(super) const VERSION: u32 = 1;

const CLUSTER_ID: &str = "stele-cluster-id";
const FROM: &str = "stele-from";
const TO: &str = "stele-to";
const PEER_VERSION: &str = "stele-peer-version";
pub(super) const PEER_URLS: &str = "stele-peer-urls";
pub(super) const HISTORY_ID: &str = "stele-history-id";
const LANE: &str = "stele-lane";
const BULK: &str = "bulk";
const REFUSAL: &str = "stele-refusal";
pub(super) const REMOVED: &str = "removed";
pub(super) const OTHER_CLUSTER: &str = "other-cluster";

/// Limit on the number of URLs that are accepted from an unknown peer.
const MAX_URLS: usize = 8;

/// The member that has made a call.
pub(super) struct CallingPeer {
    pub(super) id: u64,
    pub(super) urls: Vec<String>,
    pub(super) history_id: HistoryId,
    /// The member that it means to call.
    to: Option<u64>,
}

impl CallingPeer {
    /// Checks that the call is for the member `ours`, and comes from another one.
    pub(super) fn check_receiver(&self, ours: u64) -> Result<(), HandshakeRefusal> {
        if let Some(theirs) = self.to.filter(|to| *to != ours) {
            return Err(HandshakeRefusal::Receiver { theirs, ours });
        }
        if self.id == ours {
            return Err(HandshakeRefusal::NoHandshake("member id"));
        }
        Ok(())
    }
}

/// Why a call is refused.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(super) enum HandshakeRefusal {
    #[error("the call has no valid {0}; the peer port accepts calls only from members")]
    NoHandshake(&'static str),
    #[error(
        "peer protocol version mismatch: the caller uses version {0}, and this member uses \
         {VERSION}"
    )]
    Version(u32),
    #[error(
        "cluster ID mismatch: the caller is in cluster {theirs:x}, and this member is in cluster \
         {ours:x}"
    )]
    Cluster { theirs: u64, ours: u64 },
    #[error("member ID mismatch: the call is for member {theirs:x}, but this is member {ours:x}")]
    Receiver { theirs: u64, ours: u64 },
    #[error("member {0:x} has been removed from the cluster")]
    Removed(u64),
    /// The caller must not stop, as it would after [`HandshakeRefusal::Removed`].
    #[error("member {0:x} has another history than this member, in which it was removed")]
    RemovedInOtherHistory(u64),
}

impl From<HandshakeRefusal> for Status {
    fn from(refusal: HandshakeRefusal) -> Status {
        let mut status = Status::failed_precondition(refusal.to_string());
        let kind = match refusal {
            HandshakeRefusal::Removed(_) => REMOVED,
            HandshakeRefusal::Cluster { .. } => OTHER_CLUSTER,
            _ => return status,
        };
        let metadata = status.metadata_mut();
        metadata.insert(REFUSAL, MetadataValue::from_static(kind));
        if let HandshakeRefusal::Cluster { ours, .. } = refusal {
            let id = format!("{ours:x}").parse();
            metadata.insert(CLUSTER_ID, id.expect("hexadecimal digits are ASCII"));
        }
        status
    }
}

/// [`REMOVED`] or [`OTHER_CLUSTER`], if a call was refused for one of these reasons.
pub(super) fn refusal_of(status: &Status) -> Option<&str> {
    text(status.metadata(), REFUSAL).ok()
}

/// The cluster of a peer that has refused a call with [`OTHER_CLUSTER`].
pub(super) fn cluster_of(status: &Status) -> &str {
    text(status.metadata(), CLUSTER_ID).unwrap_or_default()
}

/// The headers for every call to the member with id `to`.
pub(super) fn headers(local: &LocalMember, to: u64) -> HeaderMap {
    let settings = &local.settings;
    header_map([
        (CLUSTER_ID, format!("{:x}", settings.cluster_id)),
        (FROM, format!("{:x}", settings.member_id)),
        (TO, format!("{to:x}")),
        (PEER_VERSION, VERSION.to_string()),
        (PEER_URLS, settings.peer_urls.join(",")),
        history_header(local),
    ])
}

pub(super) fn history_header(local: &LocalMember) -> (&'static str, String) {
    let id = u64::from(*local.history_id.read());
    (HISTORY_ID, format!("{id:x}"))
}

/// Builds the headers, and omits any whose value is invalid in HTTP. Only our peer URLs can be
/// invalid, and a peer that knows us does not need them.
pub(super) fn header_map(values: impl IntoIterator<Item = (&'static str, String)>) -> HeaderMap {
    let header = |(name, value)| {
        Some((
            HeaderName::from_static(name),
            HeaderValue::try_from(value).ok()?,
        ))
    };
    values.into_iter().filter_map(header).collect()
}

/// Says which lane a call is for.
pub(super) fn set_lane(metadata: &mut MetadataMap, kind: LaneKind) {
    let name = match kind {
        LaneKind::Fast => "fast",
        LaneKind::Bulk => BULK,
    };
    metadata.insert(LANE, MetadataValue::from_static(name));
}

pub(super) fn lane_of(metadata: &MetadataMap) -> LaneKind {
    match metadata.get(LANE) {
        Some(name) if name.as_bytes() == BULK.as_bytes() => LaneKind::Bulk,
        _ => LaneKind::Fast,
    }
}

/// Validates the metadata of an incoming call and returns the caller.
pub(super) fn check(
    settings: &TransportSettings,
    metadata: &MetadataMap,
) -> Result<CallingPeer, HandshakeRefusal> {
    let version = text(metadata, PEER_VERSION)?.parse().ok();
    let version = version.ok_or(HandshakeRefusal::NoHandshake(PEER_VERSION))?;
    if version != VERSION {
        return Err(HandshakeRefusal::Version(version));
    }
    let handshake = Handshake {
        cluster_id: number(metadata, CLUSTER_ID)?,
        to: Some(number(metadata, TO)?),
        from: number(metadata, FROM)?,
        urls: text(metadata, PEER_URLS).unwrap_or_default(),
        history_id: number(metadata, HISTORY_ID).unwrap_or_default().into(),
    };
    handshake.check(settings)
}

/// What a caller says about both sides of its call, in either protocol.
pub(super) struct Handshake<'a> {
    pub(super) cluster_id: u64,
    /// etcd names the receiver only when it opens a stream.
    pub(super) to: Option<u64>,
    pub(super) from: u64,
    /// The caller's peer URLs, separated by commas.
    pub(super) urls: &'a str,
    pub(super) history_id: HistoryId,
}

impl Handshake<'_> {
    pub(super) fn check(
        &self,
        settings: &TransportSettings,
    ) -> Result<CallingPeer, HandshakeRefusal> {
        let (theirs, ours) = (self.cluster_id, settings.cluster_id);
        if theirs != ours {
            return Err(HandshakeRefusal::Cluster { theirs, ours });
        }
        if self.from == 0 {
            return Err(HandshakeRefusal::NoHandshake("member id"));
        }
        let urls = self
            .urls
            .split(',')
            .filter(|url| url.parse::<Url>().is_ok());
        Ok(CallingPeer {
            id: self.from,
            urls: urls.take(MAX_URLS).map(str::to_owned).collect(),
            history_id: self.history_id,
            to: self.to,
        })
    }
}

fn text<'a>(metadata: &'a MetadataMap, key: &'static str) -> Result<&'a str, HandshakeRefusal> {
    let value = metadata.get(key).and_then(|value| value.to_str().ok());
    value.ok_or(HandshakeRefusal::NoHandshake(key))
}

fn number(metadata: &MetadataMap, key: &'static str) -> Result<u64, HandshakeRefusal> {
    let number = u64::from_str_radix(text(metadata, key)?, 16);
    number.map_err(|_| HandshakeRefusal::NoHandshake(key))
}
