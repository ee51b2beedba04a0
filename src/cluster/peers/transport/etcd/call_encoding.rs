//! The bodies of the calls between members, encoded as etcd's Go code encodes them.

use serde::{Deserialize, Serialize};

use crate::proto::JsonMember;
use crate::proto::etcdserverpb::{
    HashKvResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, Member, ResponseHeader,
};

/// The refusals of a promotion that etcd's protocol sends with the HTTP status 412.
#[derive(Clone, Copy)]
pub(super) enum PromotionRefusal {
    NotLearner,
    NotReady,
}

impl PromotionRefusal {
    /// Recognises a refusal in an HTTP body or in a gRPC status. Only the text can tell them apart,
    /// because both refusals have the same HTTP status and the same gRPC code.
    pub(super) fn from_text(text: &str) -> Option<PromotionRefusal> {
        // The longer text comes first, because it contains the shorter one.
        [PromotionRefusal::NotReady, PromotionRefusal::NotLearner]
            .into_iter()
            .find(|refusal| text.contains(refusal.text()))
    }

    /// etcd's text, without the name of its Go package.
    pub(super) fn text(self) -> &'static str {
        match self {
            PromotionRefusal::NotLearner => "can only promote a learner member",
            PromotionRefusal::NotReady => {
                "can only promote a learner member which is in sync with leader"
            }
        }
    }
}

/// `leasepb.LeaseInternalRequest`.
#[derive(prost::Message)]
pub(super) struct TimeToLiveQuestion {
    #[prost(message, required, tag = "1")]
    pub(super) request: LeaseTimeToLiveRequest,
}

/// `leasepb.LeaseInternalResponse`.
#[derive(prost::Message)]
pub(super) struct TimeToLiveAnswer {
    #[prost(message, required, tag = "1")]
    pub(super) response: LeaseTimeToLiveResponse,
}

/// The response of `/raft/probing`.
#[derive(Serialize, Deserialize)]
pub(super) struct ProbeJson {
    #[serde(rename = "OK")]
    pub(super) is_ok: bool,
    /// The member's time, in RFC 3339 format.
    #[serde(rename = "Now")]
    pub(super) now: String,
}

/// The response of `/version`.
#[derive(Deserialize)]
pub(super) struct VersionJson {
    pub(super) etcdserver: String,
    pub(super) etcdcluster: String,
}

/// The request of `/members/hashkv`, and the header of its response.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct RevisionJson {
    pub(super) revision: i64,
}

/// The response of `/members/hashkv`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct HashJson {
    header: RevisionJson,
    hash: u32,
    compact_revision: i64,
    /// Missing before etcd 3.6.
    hash_revision: i64,
}

impl From<HashKvResponse> for HashJson {
    fn from(response: HashKvResponse) -> HashJson {
        let revision = response.header.map_or(0, |header| header.revision);
        HashJson {
            header: RevisionJson { revision },
            hash: response.hash,
            compact_revision: response.compact_revision,
            hash_revision: response.hash_revision,
        }
    }
}

impl From<HashJson> for HashKvResponse {
    fn from(json: HashJson) -> HashKvResponse {
        HashKvResponse {
            header: Some(ResponseHeader {
                revision: json.header.revision,
                ..ResponseHeader::default()
            }),
            hash: json.hash,
            compact_revision: json.compact_revision,
            hash_revision: json.hash_revision,
        }
    }
}

pub(super) fn members_from_json(json: &[u8]) -> serde_json::Result<Vec<Member>> {
    let members: Vec<JsonMember> = serde_json::from_slice(json)?;
    Ok(members.into_iter().map(Member::from).collect())
}

pub(super) fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("all fields are valid JSON")
}
