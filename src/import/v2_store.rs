//! Reads the membership from etcd's `*.snap` files, as etcd 3.4 and 3.5 do at startup.
//!
//! Such a file contains the store of the v2 API, a tree in JSON. Members are below
//! `/0/members/<id>` and `/0/removed_members`, and the keys of v2 clients below `/1`.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs;
use std::path::Path;

use prost::Message as _;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::messages::{RaftSnapshot, SnapFile};
use super::{ImportError, unfit};
use crate::machine::ImportedCluster;
use crate::proto::etcdserverpb::Member;
use crate::snapshot::JsonMember;

/// The members in the newest snapshot at or before `index`. Empty if there is no such snapshot.
pub(super) fn newest(dir: &Path, index: u64) -> Result<ImportedCluster, ImportError> {
    let mut newest = None;
    for entry in fs::read_dir(dir).map_err(|error| unfit(dir, error))? {
        let path = entry.map_err(|error| unfit(dir, error))?.path();
        let applied = index_and_term(&path).filter(|applied| applied.0 <= index);
        newest = newest.max(applied.map(|applied| (applied, path)));
    }
    match newest {
        Some((applied, path)) => read(&path, applied).map_err(|error| unfit(&path, error)),
        None => Ok(ImportedCluster::default()),
    }
}

fn index_and_term(path: &Path) -> Option<(u64, u64)> {
    let name = path.file_name()?.to_str()?.strip_suffix(".snap")?;
    let (term, index) = name.split_once('-')?;
    let number = |text| u64::from_str_radix(text, 16).ok();
    number(index).zip(number(term))
}

fn read(path: &Path, applied: (u64, u64)) -> Result<ImportedCluster, Box<dyn Error>> {
    let file = SnapFile::decode(fs::read(path)?.as_slice())?;
    if crc32c::crc32c(&file.snapshot) != file.checksum {
        return Err("the checksum is wrong; delete the file to use the previous one".into());
    }
    let snapshot = RaftSnapshot::decode(file.snapshot)?;
    let Store { root } = serde_json::from_slice(&snapshot.store)?;
    if root.below(&["1"]).next().is_some() {
        tracing::warn!("the keys of etcd's v2 API are not imported");
    }
    let mut cluster = ImportedCluster {
        applied,
        ..ImportedCluster::default()
    };
    for (id, node) in root.below(&["0", "members"]) {
        // A member's fields are split between the nodes `raftAttributes` and `attributes`.
        let mut fields = Map::new();
        for (_, part) in node.below(&[]) {
            fields.append(&mut serde_json::from_str(&part.value)?);
        }
        let id = u64::from_str_radix(id, 16)?;
        cluster.members.push(Member {
            id,
            // Use raft's list of learners. The JSON flag is unreliable, because etcd clears it when
            // a learner's URLs change.
            is_learner: snapshot.metadata.conf_state.learners.contains(&id),
            ..JsonMember::deserialize(Value::Object(fields))?.into()
        });
    }
    for (id, _) in root.below(&["0", "removed_members"]) {
        cluster.removed.push(u64::from_str_radix(id, 16)?);
    }
    Ok(cluster)
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Store {
    root: Node,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Node {
    value: String,
    children: Option<BTreeMap<String, Node>>,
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
}
