//! Checks the responses that clients get against the commits of the members.
//!
//! Revisions order all writes, so linearizability can be checked exactly. Each response
//! must match the history at its revision, and a later operation must not see an earlier
//! revision.

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use prost::Message as _;
use raft::eraftpb::{Entry, Message, MessageType};

use stele::internals::auth::Permissions;
use stele::internals::entries::{EntryDecoder, proposal_id};
use stele::internals::machine::command::Body;
use stele::internals::machine::members::FIRST_ENTRY;
use stele::internals::machine::{Effects, LeaseChange};
use stele::internals::mvcc::{EventKind, RevisionEvents};
use stele::internals::wal::Wal;
use stele::proto::client::mvccpb;

use super::accounts::Accounts;
use super::clock::SECOND;
use super::mixed::MemberList;
use super::support::history::{History, is_put, key_of};

#[derive(Default)]
pub struct Oracle {
    /// The first violation that a check has found.
    pub violation: Option<String>,
    /// The events of each revision, taken from the first member that committed it.
    pub history: History,
    /// Maps each value to the revision that wrote it. No value is written twice.
    values: HashMap<Bytes, i64>,
    /// The values of refused writes, which must never appear.
    refused: HashSet<Bytes>,
    /// The highest revision that a linearizable operation has returned.
    pub shown: i64,
    /// The highest revision in any compaction request.
    pub compacted: i64,
    pub leases: BTreeMap<i64, Lease>,
    pub accounts: Accounts,
    pub members: MemberList,
    /// The members that have published their client URLs.
    pub started: HashSet<u64>,
    /// The index of the last entry that has changed the members or `started`.
    pub last_member_entry: u64,
    /// The highest log index that any member has applied.
    pub entry: u64,
    /// The entries that leaders have sent, by the term of the leader and their index.
    sent: HashMap<(u64, u64), Entry>,
    /// The log index of each proposal, by its id. No proposal is committed twice.
    proposals: HashMap<u64, u64>,
    pub counts: Counts,
}

#[derive(Default, Debug, Clone, Copy, PartialEq, Eq)]
pub struct Counts {
    pub writes: u64,
    pub reads: u64,
    pub unknown: u64,
    pub withdrawn: u64,
    pub renewals: u64,
    pub expiries: u64,
    pub reloads: u64,
    pub watched: u64,
    pub progress: u64,
    pub crashes: u64,
    /// Crashes of a member whose store was ahead of its log.
    pub crashes_ahead: u64,
    pub replaced_stores: u64,
    pub refused_logs: u64,
    pub stopped_wipes: u64,
    pub conf_changes: u64,
    pub logins: u64,
    pub auth_changes: u64,
    /// Requests that lacked a permission.
    pub denied: u64,
    pub messages: u64,
    /// The longest time from the repair of all faults until all members served again, in
    /// milliseconds.
    pub slowest_recovery: u64,
    /// The longest time until a sound majority took a write during lasting faults, in milliseconds.
    pub slowest_probe: u64,
}

impl Counts {
    pub fn add(&mut self, other: &Counts) {
        let pairs = [
            (&mut self.writes, other.writes),
            (&mut self.reads, other.reads),
            (&mut self.unknown, other.unknown),
            (&mut self.withdrawn, other.withdrawn),
            (&mut self.renewals, other.renewals),
            (&mut self.expiries, other.expiries),
            (&mut self.reloads, other.reloads),
            (&mut self.watched, other.watched),
            (&mut self.progress, other.progress),
            (&mut self.crashes, other.crashes),
            (&mut self.crashes_ahead, other.crashes_ahead),
            (&mut self.replaced_stores, other.replaced_stores),
            (&mut self.refused_logs, other.refused_logs),
            (&mut self.stopped_wipes, other.stopped_wipes),
            (&mut self.conf_changes, other.conf_changes),
            (&mut self.logins, other.logins),
            (&mut self.auth_changes, other.auth_changes),
            (&mut self.denied, other.denied),
            (&mut self.messages, other.messages),
        ];
        self.slowest_recovery = self.slowest_recovery.max(other.slowest_recovery);
        self.slowest_probe = self.slowest_probe.max(other.slowest_probe);
        for (sum, number) in pairs {
            *sum += number;
        }
    }
}

#[derive(Default)]
pub struct Lease {
    /// The lease must not expire before this time.
    promised_until: u64,
    /// A client has asked to revoke the lease, so it may end at any time.
    pub is_revoking: bool,
    /// When the lease's revocation was first applied on any member.
    ended_at: Option<u64>,
}

impl Oracle {
    pub fn fail(&mut self, what: impl Into<String>) {
        let what = what.into();
        self.violation.get_or_insert(what);
    }

    pub fn sent(&mut self, messages: &[Message]) {
        let is_append = |message: &&Message| message.msg_type == MessageType::MsgAppend;
        for append in messages.iter().filter(is_append) {
            for entry in &append.entries {
                self.sent.insert((append.term, entry.index), entry.clone());
            }
        }
    }

    /// An applied entry. If it was applied early, the leader of the log's last term has sent it.
    fn entry_of(&self, log: &Wal, index: u64) -> Entry {
        if index <= log.last_index() {
            return log.read(index, index + 1, 0).unwrap().remove(0);
        }
        let term = log.term(log.last_index()).unwrap();
        self.sent[&(term, index)].clone()
    }

    /// Updates the expected members and accounts from newly applied entries. Each entry is read
    /// from the log of the first member that applies it.
    pub fn applied(&mut self, log: &Wal, applied_index: u64) {
        if applied_index <= self.entry {
            return;
        }
        let first = self.entry.max(FIRST_ENTRY.index) + 1;
        self.entry = applied_index;
        for index in first..=applied_index {
            let entry = self.entry_of(log, index);
            let command = EntryDecoder::default()
                .command(&entry)
                .expect("it was applied");
            let Some(command) = command else { continue };
            let (header, body) = (command.header.unwrap_or_default(), command.body);
            let body = body.expect("it was applied");
            // The founders' entries have the id 0.
            if let Some(id @ 1..) = proposal_id(&entry)
                && let Some(first) = self.proposals.insert(id, entry.index)
            {
                let second = entry.index;
                self.fail(format!(
                    "proposal {id} is committed twice: at {first} and {second}"
                ));
            }
            if let Body::MemberChange(change) = &body {
                self.members.change(change);
                self.last_member_entry = entry.index;
            }
            if let Body::Publish(publish) = &body
                && let Some(member) = &publish.member
                && self.started.insert(member.id)
            {
                self.last_member_entry = entry.index;
            }
            let may_have_etcd = !self.members.are_among(&header.stele_members);
            for value in self
                .accounts
                .command(entry.index, &header, &body, may_have_etcd)
            {
                self.refused(value);
            }
        }
    }

    /// Checks the effects of a member's commit, and its permissions afterwards.
    pub fn committed(
        &mut self,
        member: u64,
        now: u64,
        effects: &Effects,
        permissions: &Permissions,
    ) {
        if effects.reloaded.is_some() {
            self.counts.reloads += 1;
            self.accounts.forgot(member, now);
        }
        if let Some(problem) = self.accounts.compare(effects.applied_index, permissions) {
            self.fail(format!("member {member} has {problem}"));
        }
        for revision in &effects.events {
            if let Err(problem) = self.published(revision) {
                self.fail(format!("member {member} {problem}"));
            }
        }
        for change in &effects.leases {
            if let LeaseChange::Revoked { id } = *change {
                self.lease_ended(id, now);
            }
        }
    }

    /// Appends a new revision to the history. If the history has it already, compares the events.
    fn published(&mut self, published: &RevisionEvents) -> Result<(), String> {
        let revision = published.revision;
        let mut events = Vec::new();
        for event in &published.events {
            let decoded = match event.lacks_prev {
                // The member left out the previous value because it is large. Take it from the
                // history instead.
                true => mvccpb::Event {
                    prev_kv: self.history.get(&event.key, revision - 1).cloned(),
                    ..mvccpb::Event::decode(event.without_prev()).unwrap()
                },
                false => mvccpb::Event::decode(event.with_prev()).unwrap(),
            };
            assert_eq!(event.key, key_of(&decoded));
            assert_eq!(event.kind == EventKind::Put, is_put(&decoded));
            events.push(decoded);
        }
        if revision > self.history.last() {
            self.history.push(events.clone())?;
            for value in events.iter().filter_map(value_of) {
                if let Some(first) = self.values.insert(value.clone(), revision) {
                    return Err(format!("wrote {value:?} at both {first} and {revision}"));
                }
                if self.refused.contains(&value) {
                    return Err(format!("wrote the refused value {value:?} at {revision}"));
                }
            }
        }
        let known = self.history.events(revision);
        if known == events {
            return Ok(());
        }
        let problem = match revision <= self.shown {
            true => "has lost what clients were shown",
            false => "has another history",
        };
        Err(format!("{problem}: {events:?}, not {known:?}"))
    }

    /// Records that a client has seen this revision.
    pub fn showed(&mut self, revision: i64) {
        if revision > self.history.last() {
            self.fail(format!("a response has the unknown revision {revision}"));
        }
        self.shown = self.shown.max(revision);
    }

    /// Checks an acknowledged write. Its revision must be greater than `floor` and contain exactly
    /// `changes`. A value of `None` means a deletion.
    pub fn wrote(&mut self, revision: i64, floor: i64, changes: &[(Bytes, Option<Bytes>)]) {
        self.counts.writes += 1;
        self.showed(revision);
        if revision <= floor {
            self.fail(format!(
                "a write at {revision}, after {floor} had been shown"
            ));
        }
        let change = |event| (key_of(event).clone(), value_of(event));
        let found = self.history.events(revision);
        if found.iter().map(change).ne(changes.iter().cloned()) {
            self.fail(format!("{changes:?} was acknowledged as {found:?}"));
        }
    }

    /// Checks that a refused write has not been applied, and never will be.
    pub fn refused(&mut self, value: Bytes) {
        if let Some(revision) = self.values.get(&value) {
            let text = format!("{value:?} was refused, and written at {revision}");
            self.fail(text);
        }
        self.refused.insert(value);
    }

    /// Checks the values of a write that its client may repeat.
    pub fn withdrawn(&mut self, values: Vec<Bytes>) {
        self.counts.withdrawn += u64::from(!values.is_empty());
        for value in values {
            self.refused(value);
        }
    }

    /// Checks a read of a key. `revision` is the requested past revision, or else the revision in
    /// the response header.
    pub fn read(&mut self, key: &[u8], revision: i64, found: Option<&Bytes>) {
        self.counts.reads += 1;
        let expected = self.history.get(key, revision).cloned();
        let found = found.map(|kv| mvccpb::KeyValue::decode(kv.clone()).unwrap());
        if found != expected {
            self.fail(format!(
                "a read of {key:?} at {revision} shows {found:?}, not {expected:?}"
            ));
        }
    }

    /// Checks that an operation sees every revision that was returned before it began.
    pub fn sees(&mut self, what: &str, revision: i64, floor: i64) {
        if revision < floor {
            self.fail(format!(
                "{what} shows revision {revision}, after {floor} had been shown"
            ));
        }
        self.showed(revision);
    }

    fn lease_ended(&mut self, id: i64, now: u64) {
        let lease = self.leases.entry(id).or_default();
        if lease.ended_at.is_some() {
            return;
        }
        lease.ended_at = Some(now);
        let is_revoking = lease.is_revoking;
        let promised = lease.promised_until;
        let last = self.history.last();
        let left = self.history.list(last).find(|kv| kv.lease == id);
        if let Some(mvccpb::KeyValue { key, .. }) = left {
            let text = format!("lease {id} has ended, and {key:?} is left at {last}");
            self.fail(text);
        }
        if is_revoking {
            return;
        }
        self.counts.expiries += 1;
        if now < promised {
            self.fail(format!(
                "lease {id} has expired at {now}, promised until {promised}"
            ));
        }
    }

    /// Checks an acknowledged grant or renewal of a lease. `began` is when the request was sent.
    pub fn lease_promised(&mut self, id: i64, began: u64, ttl_seconds: i64) {
        let lease = self.leases.entry(id).or_default();
        let until = began + ttl_seconds as u64 * SECOND;
        lease.promised_until = lease.promised_until.max(until);
        let Some(ended) = lease.ended_at else { return };
        let is_revoking = lease.is_revoking;
        if ended < began || (!is_revoking && ended < until) {
            self.fail(format!(
                "lease {id} was renewed from {began} to {until}, but had ended at {ended}"
            ));
        }
    }

    /// Checks a renewal that did not find its lease.
    pub fn lease_gone(&mut self, id: i64) {
        let lease = self.leases.entry(id).or_default();
        if lease.ended_at.is_none() && !lease.is_revoking && lease.promised_until > 0 {
            self.fail(format!("lease {id} was not found, but has not ended"));
        }
    }
}

/// The value of a put, or `None` for a deletion.
fn value_of(event: &mvccpb::Event) -> Option<Bytes> {
    Some(event.kv.as_ref().filter(|_| is_put(event))?.value.clone())
}
