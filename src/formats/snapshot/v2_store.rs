//! Reads and writes the member list in etcd's v2 store. etcd sends that store as the `data` field
//! of a raft snapshot.
//!
//! The store is a tree in JSON. Members are below `/0/members/<id>` and `/0/removed_members`, and
//! the keys of v2 clients below `/1`. etcd 3.4 and 3.5 take their members from this store, and etcd
//! 3.6 stops if the store is unreadable.

use std::collections::BTreeMap;
use std::error::Error;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::parse_version;
use super::save::to_json;
use crate::proto::JsonMember;
use crate::proto::etcdserverpb::Member;
use crate::state::machine::{Contents, ImportedCluster};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Store {
    root: Node,
}

/// A folder has `children`, and a key has none.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Node {
    path: String,
    value: String,
    children: Option<BTreeMap<String, Node>>,
}

/// Reads the members and the cluster version. `learners` comes from raft's configuration. The
/// `isLearner` flag in the JSON is ignored, because etcd clears it when a learner's URLs change.
pub(crate) fn read(store: &[u8], learners: &[u64]) -> Result<ImportedCluster, Box<dyn Error>> {
    let Store { root } = serde_json::from_slice(store)?;
    if root.below(&["1"]).next().is_some() {
        tracing::warn!("the keys of etcd's v2 API are not imported");
    }
    let mut cluster = ImportedCluster::default();
    for (id, node) in root.below(&["0", "members"]) {
        // A member's fields are split between the nodes `raftAttributes` and `attributes`.
        let mut fields = Map::new();
        for (_, part) in node.below(&[]) {
            fields.append(&mut serde_json::from_str(&part.value)?);
        }
        let id = u64::from_str_radix(id, 16)?;
        cluster.members.push(Member {
            id,
            is_learner: learners.contains(&id),
            ..JsonMember::deserialize(Value::Object(fields))?.into()
        });
    }
    for (id, _) in root.below(&["0", "removed_members"]) {
        cluster.removed.push(u64::from_str_radix(id, 16)?);
    }
    if let Some((_, version)) = root.below(&["0"]).find(|(name, _)| *name == "version") {
        cluster.version = Some(parse_version(&version.value)?);
    }
    Ok(cluster)
}

/// Makes a store that holds the members and the cluster version.
pub(super) fn write(contents: &Contents) -> Vec<u8> {
    let mut root = Node::default();
    root.at("1").children = Some(BTreeMap::new());
    for member in &contents.members {
        let raft = json!({"peerURLs": member.peer_ur_ls, "isLearner": member.is_learner});
        let published = json!({"name": member.name, "clientURLs": member.client_ur_ls});
        let node = root.at("0").at("members").at(&format!("{:x}", member.id));
        node.at("raftAttributes").value = raft.to_string();
        node.at("attributes").value = published.to_string();
    }
    for id in &contents.removed {
        root.at("0").at("removed_members").at(&format!("{id:x}"));
    }
    if let Some(version) = contents.version {
        root.at("0").at("version").value = version.text();
    }
    root.path = "/".to_owned();
    to_json(&Store { root })
}

impl Node {
    /// The children of the node at `path`.
    fn below(&self, path: &[&str]) -> impl Iterator<Item = (&String, &Node)> {
        let node = path
            .iter()
            .try_fold(self, |node, name| node.children.as_ref()?.get(*name));
        node.and_then(|node| node.children.as_ref())
            .into_iter()
            .flatten()
    }

    /// The child with this name. It is created if it is missing.
    fn at(&mut self, name: &str) -> &mut Node {
        let child = || Node {
            path: format!("{}/{name}", self.path),
            ..Node::default()
        };
        let children = self.children.get_or_insert_default();
        children.entry(name.to_owned()).or_insert_with(child)
    }
}
