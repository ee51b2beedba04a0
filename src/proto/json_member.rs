//! A member as etcd writes it in JSON: in its database, in raft entries and on the peer port.

use serde::{Deserialize, Serialize};

use super::etcdserverpb::Member;

/// Has the fields of etcd's `Member` (`server/etcdserver/api/membership/member.go`).
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct JsonMember {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    #[serde(rename = "isLearner", skip_serializing_if = "std::ops::Not::not")]
    is_learner: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    name: String,
    #[serde(rename = "clientURLs", skip_serializing_if = "Vec::is_empty")]
    client_urls: Vec<String>,
}

impl From<&Member> for JsonMember {
    fn from(member: &Member) -> JsonMember {
        JsonMember {
            id: member.id,
            peer_urls: Some(member.peer_ur_ls.clone()),
            is_learner: member.is_learner,
            name: member.name.clone(),
            client_urls: member.client_ur_ls.clone(),
        }
    }
}

impl From<JsonMember> for Member {
    fn from(member: JsonMember) -> Member {
        Member {
            id: member.id,
            name: member.name,
            peer_ur_ls: member.peer_urls.unwrap_or_default(),
            client_ur_ls: member.client_urls,
            is_learner: member.is_learner,
        }
    }
}
