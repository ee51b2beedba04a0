//! Prints responses. Fields on which all correct servers agree are printed as they are. Values
//! that a server chooses are checked or replaced by names:
//!
//! - A header's IDs and term are printed only if they are zero, the IDs change or the term
//!   decreases. A bare `rev=2` therefore means that the rest of the header is correct.
//! - Lease IDs that the server chose are `$lease1`, `$lease2` and so on. Later commands can use
//!   these names.
//! - The member's own ID is `self`.
//! - A cluster gives the same output as a single member. Its expected leader is printed as `self`,
//!   and member lists omit each peer whose entry is correct.

use std::collections::{BTreeMap, BTreeSet};

use stele::proto::client::etcdserverpb::{
    AlarmResponse, DeleteRangeResponse, LeaseKeepAliveResponse, LeaseTimeToLiveResponse, Member,
    MemberListResponse, PutResponse, RangeResponse, ResponseHeader, StatusResponse, TxnResponse,
    WatchResponse, response_op,
};
use stele::proto::client::mvccpb::{Event, KeyValue};
use stele::proto::client::v3electionpb::LeaderResponse;
use tonic::Status;

use crate::words::{name_of, shown};

pub(crate) const ALARMS: [&str; 3] = ["none", "nospace", "corrupt"];

/// The IDs and terms that the server has chosen during a script.
#[derive(Default)]
pub(crate) struct Names {
    leases: BTreeMap<i64, String>,
    pub(crate) member_id: u64,
    cluster_id: u64,
    raft_term: u64,
    /// Whether the script has moved the leadership. Calls that were running during that move may
    /// report the old term.
    pub(crate) has_changed_leader: bool,
    pub(crate) cluster: Option<Cluster>,
}

/// The cluster as the test started it.
pub(crate) struct Cluster {
    pub(crate) leader: u64,
    pub(crate) others: BTreeSet<u64>,
}

impl Names {
    /// Assigns a name such as `$lease1` to a lease whose ID the server chose.
    pub(crate) fn name_lease(&mut self, id: i64) {
        let name = format!("$lease{}", self.leases.len() + 1);
        self.leases.entry(id).or_insert(name);
    }

    pub(crate) fn lease(&self, id: i64) -> String {
        self.leases
            .get(&id)
            .cloned()
            .unwrap_or_else(|| id.to_string())
    }

    /// Replaces names such as `$lease1` in a command with their lease IDs.
    pub(crate) fn replaced(&self, text: &str) -> String {
        let mut text = text.to_owned();
        // Replace the longest names first, so that `$lease1` does not match inside `$lease12`.
        let mut names: Vec<_> = self.leases.iter().collect();
        names.sort_by_key(|(_, name)| std::cmp::Reverse(name.len()));
        for (id, name) in names {
            text = text.replace(name.as_str(), &id.to_string());
        }
        text
    }

    pub(crate) fn member(&self, id: u64) -> String {
        if id == self.member_id && id != 0 {
            "self".to_owned()
        } else {
            id.to_string()
        }
    }

    fn leader(&self, id: u64) -> String {
        match &self.cluster {
            Some(cluster) if cluster.leader == id => "self".to_owned(),
            // The response names the wrong leader.
            Some(_) => id.to_string(),
            None => self.member(id),
        }
    }

    /// Formats a header. The revision is always shown, and other fields only if missing or wrong.
    pub(crate) fn header(&mut self, header: Option<ResponseHeader>) -> String {
        let Some(header) = header else {
            return "no-header".to_owned();
        };
        if self.cluster_id == 0 {
            self.cluster_id = header.cluster_id;
            self.member_id = header.member_id;
        }
        let mut text = format!("rev={}", header.revision);
        if header.cluster_id == 0 || header.cluster_id != self.cluster_id {
            text += &format!(" cluster_id={}", header.cluster_id);
        }
        if header.member_id == 0 || header.member_id != self.member_id {
            text += &format!(" member_id={}", header.member_id);
        }
        if header.raft_term == 0 || header.raft_term < self.raft_term {
            text += &format!(" raft_term={}", header.raft_term);
        }
        if !self.has_changed_leader {
            self.raft_term = self.raft_term.max(header.raft_term);
        }
        text
    }

    pub(crate) fn key_value(&self, pair: &KeyValue) -> String {
        format!("{} = {}", shown(&pair.key), shown(&pair.value)) + &self.metadata(pair)
    }

    fn metadata(&self, pair: &KeyValue) -> String {
        let mut text = String::new();
        for (name, number) in [
            ("create", pair.create_revision),
            ("mod", pair.mod_revision),
            ("version", pair.version),
        ] {
            if number != 0 {
                text += &format!(" {name}={number}");
            }
        }
        if pair.lease != 0 {
            text += &format!(" lease={}", self.lease(pair.lease));
        }
        text
    }

    /// Formats an event. For a `DELETE`, the value is shown only if the server wrongly sent one.
    pub(crate) fn event(&self, event: &Event) -> Vec<String> {
        let kind = name_of(event.r#type, &["PUT", "DELETE"]);
        let pair = match &event.kv {
            Some(pair) if kind == "DELETE" && pair.value.is_empty() => {
                shown(&pair.key) + &self.metadata(pair)
            }
            Some(pair) => self.key_value(pair),
            None => "no-kv".to_owned(),
        };
        self.with_previous(format!("{kind} {pair}"), event.prev_kv.as_slice())
    }

    fn with_previous(&self, first_line: String, previous: &[KeyValue]) -> Vec<String> {
        let pairs = previous.iter().map(|pair| self.key_value(pair));
        [vec![first_line], labelled("  prev", pairs)].concat()
    }

    pub(crate) fn keep_alive(&mut self, response: &LeaseKeepAliveResponse) -> Vec<String> {
        let (header, id) = (self.header(response.header), self.lease(response.id));
        vec![format!("{header} id={id} ttl={}", response.ttl)]
    }

    pub(crate) fn election(&mut self, response: &LeaderResponse) -> Vec<String> {
        let header = self.header(response.header);
        let pair = response.kv.as_ref().map(|pair| self.key_value(pair));
        vec![format!("{header} {}", pair.as_deref().unwrap_or("nobody"))]
    }

    pub(crate) fn watch(&mut self, response: &WatchResponse) -> Vec<String> {
        let mut text = String::new();
        if response.created {
            text.push_str("created ");
        }
        if response.canceled {
            text.push_str("canceled ");
        }
        let header = self.header(response.header);
        text += &format!("id={} {header}", response.watch_id);
        if response.compact_revision != 0 {
            text += &format!(" compact_revision={}", response.compact_revision);
        }
        if !response.cancel_reason.is_empty() {
            text += &format!(" reason: {}", response.cancel_reason);
        }
        if response.fragment {
            text.push_str(" fragment");
        }
        let mut lines = vec![text];
        for event in &response.events {
            lines.extend(indented(self.event(event)));
        }
        lines
    }

    pub(crate) fn status(&mut self, status: &StatusResponse) -> Vec<String> {
        let header = self.header(status.header);
        let (short_version, _) = status.version.rsplit_once('.').unwrap_or_default();
        let claims = [
            ("dbSize > 0", status.db_size > 0),
            (
                "0 < dbSizeInUse <= dbSize",
                0 < status.db_size_in_use && status.db_size_in_use <= status.db_size,
            ),
            ("raftIndex > 0", status.raft_index > 0),
            ("raftAppliedIndex > 0", status.raft_applied_index > 0),
            ("raftTerm > 0", status.raft_term > 0),
        ];
        let mut lines = vec![
            header,
            format!(
                "version {short_version}.x, storageVersion {}",
                status.storage_version
            ),
            format!(
                "leader {}, isLearner {}",
                self.leader(status.leader),
                status.is_learner
            ),
            format!("dbSizeQuota {}", status.db_size_quota),
        ];
        lines.push(match &status.downgrade_info {
            None => "no downgradeInfo".to_owned(),
            Some(info) => format!(
                "downgradeInfo enabled={} targetVersion={:?}",
                info.enabled, info.target_version
            ),
        });
        lines.extend(claims.map(|(claim, holds)| format!("{claim}: {holds}")));
        let own_id = self.member_id.to_string();
        // Go's protobuf library puts one or two spaces between fields, depending on the build.
        let anonymous =
            |error: &String| error.trim_end().replace("  ", " ").replace(&own_id, "self");
        let mut errors = labelled("error:", status.errors.iter().map(anonymous));
        errors.sort();
        lines.extend(errors);
        lines
    }

    pub(crate) fn alarms(&mut self, response: &AlarmResponse) -> Vec<String> {
        let mut lines = vec![self.header(response.header)];
        for alarm in &response.alarms {
            let kind = name_of(alarm.alarm, &ALARMS);
            lines.push(format!("  {kind} member={}", self.member(alarm.member_id)));
        }
        // etcd lists alarms in random order.
        lines[1..].sort();
        lines
    }

    pub(crate) fn members(&mut self, response: &MemberListResponse) -> Vec<String> {
        let mut lines = vec![self.header(response.header)];
        let others = self.cluster.iter().flat_map(|cluster| &cluster.others);
        let mut missing: BTreeSet<u64> = others.copied().collect();
        for member in &response.members {
            let is_whole = !member.name.is_empty()
                && (member.peer_ur_ls.len(), member.client_ur_ls.len()) == (1, 1)
                && !member.is_learner;
            if !(is_whole && missing.remove(&member.id)) {
                lines.push(format!("  {}", self.cluster_member(member)));
            }
        }
        lines.extend(missing.iter().map(|id| format!("  FAULT: no member {id}")));
        lines
    }

    fn cluster_member(&self, member: &Member) -> String {
        format!(
            "{} name={} peerURLs={} clientURLs={} isLearner={}",
            self.member(member.id),
            member.name,
            member.peer_ur_ls.len(),
            member.client_ur_ls.len(),
            member.is_learner
        )
    }
}

pub(crate) fn range(
    header: &str,
    response: &RangeResponse,
    names: &Names,
    brief: bool,
) -> Vec<String> {
    let more = if response.more { " more" } else { "" };
    let mut lines = vec![format!("{header} count={}{more}", response.count)];
    match (&response.kvs[..], brief) {
        ([first, .., last], true) => {
            let (first, last) = (shown(&first.key), shown(&last.key));
            lines.push(format!("  {} pairs, {first} to {last}", response.kvs.len()));
        }
        (pairs, _) => lines.extend(indented(pairs.iter().map(|pair| names.key_value(pair)))),
    }
    lines
}

pub(crate) fn put(header: &str, response: &PutResponse, names: &Names) -> Vec<String> {
    names.with_previous(header.to_owned(), response.prev_kv.as_slice())
}

pub(crate) fn delete(header: &str, response: &DeleteRangeResponse, names: &Names) -> Vec<String> {
    let first_line = format!("{header} deleted={}", response.deleted);
    names.with_previous(first_line, &response.prev_kvs)
}

pub(crate) fn txn(header: &str, response: &TxnResponse, names: &Names) -> Vec<String> {
    let mut lines = vec![format!("{header} succeeded={}", response.succeeded)];
    // Print only the number of responses. Such large transactions occur only in tests of limits.
    if response.responses.len() > 20 {
        lines.push(format!("  {} responses", response.responses.len()));
        return lines;
    }
    for operation in &response.responses {
        let shown = match &operation.response {
            Some(response_op::Response::ResponseRange(inner)) => {
                prefixed("get", range(&nested(inner.header), inner, names, false))
            }
            Some(response_op::Response::ResponsePut(inner)) => {
                prefixed("put", put(&nested(inner.header), inner, names))
            }
            Some(response_op::Response::ResponseDeleteRange(inner)) => {
                prefixed("del", delete(&nested(inner.header), inner, names))
            }
            Some(response_op::Response::ResponseTxn(inner)) => {
                prefixed("txn", txn(&nested(inner.header), inner, names))
            }
            None => vec!["no response".to_owned()],
        };
        lines.extend(indented(shown));
    }
    lines
}

/// Formats the header of a response inside a txn. Only its revision should be set.
fn nested(header: Option<ResponseHeader>) -> String {
    match header {
        None => "no-header".to_owned(),
        Some(header) if header == ResponseHeader::default() => "empty-header".to_owned(),
        Some(header) => {
            let mut text = format!("rev={}", header.revision);
            if header.cluster_id != 0 || header.member_id != 0 || header.raft_term != 0 {
                text.push_str(" with IDs");
            }
            text
        }
    }
}

pub(crate) fn time_to_live(response: &LeaseTimeToLiveResponse, names: &mut Names) -> String {
    let header = names.header(response.header);
    // Print the remaining time as "full" if at least three quarters of the TTL are left. This
    // tolerance keeps the output the same if the previous command was slow.
    let tolerance = (response.granted_ttl / 4).max(2);
    let is_full = (response.granted_ttl - tolerance..=response.granted_ttl).contains(&response.ttl);
    let remaining = match response.ttl {
        ttl if response.granted_ttl == 0 || !is_full => ttl.to_string(),
        _ => "full".to_owned(),
    };
    let mut keys: Vec<_> = response.keys.iter().map(|key| shown(key)).collect();
    keys.sort();
    let mut text = format!(
        "{header} id={} ttl={remaining} granted={}",
        names.lease(response.id),
        response.granted_ttl
    );
    if !keys.is_empty() {
        text += &format!(" keys: {}", keys.join(" "));
    }
    text
}

pub(crate) fn error(status: &Status) -> String {
    format!("error {:?}: {}", status.code(), status.message())
}

/// Puts `label` before each line.
pub(crate) fn labelled(label: &str, lines: impl IntoIterator<Item = String>) -> Vec<String> {
    let lines = lines.into_iter();
    lines.map(|line| format!("{label} {line}")).collect()
}

fn prefixed(word: &str, mut lines: Vec<String>) -> Vec<String> {
    lines[0] = format!("{word} {}", lines[0]);
    lines
}

fn indented(lines: impl IntoIterator<Item = String>) -> impl Iterator<Item = String> {
    lines.into_iter().map(|line| format!("  {line}"))
}
