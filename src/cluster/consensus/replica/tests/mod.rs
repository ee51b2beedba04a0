//! Replicas without threads, disk or clock. Each test decides when messages arrive and when
//! writes become durable.

mod bookkeeping;
mod distance;
mod early_apply;
mod elections;
mod logs;
mod lost_commands;
mod resigning;
mod serving_state;
mod shortcuts;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use protobuf::Message as _;
use raft::StorageError;
use raft::eraftpb::ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
use raft::eraftpb::MessageType::*;
use raft::eraftpb::{ConfChange, ConfChangeType};

use super::followers::trimming::MAX_POSTPONED_TRIMS;
use super::*;
use crate::cluster::consensus::tests::fixture::{AppliedSnapshot, member_of, message, with_entry};
use crate::formats::entries;
use crate::state::machine::command::{Body, Header, MemberChange, MemberChangeKind};

/// A caller that never gives up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Name(u64);

impl Cancellable for Name {
    fn has_given_up(&self) -> bool {
        false
    }
}

/// The entries that are durable.
#[derive(Clone, Default)]
struct MemoryLog(Rc<RefCell<Vec<Entry>>>);

impl StoredLog for MemoryLog {
    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, raft::Error> {
        let mut entries = self.0.borrow().clone();
        entries.retain(|entry| (low..high).contains(&entry.index));
        raft::util::limit_size(&mut entries, Some(max_bytes));
        Ok(entries)
    }

    fn term(&self, index: u64) -> Result<u64, raft::Error> {
        let entry = self.entries(index, index + 1, 0)?.pop();
        Ok(entry.ok_or(StorageError::Unavailable)?.term)
    }
}

struct Member {
    replica: Replica<MemoryLog, Name, Name>,
    log: MemoryLog,
    conf: Conf,
    applied: u64,
    /// The applied commands, each with its local caller.
    commands: Vec<(Bytes, Option<Name>)>,
    reads: Vec<(u64, Name)>,
    writes: VecDeque<LogWrite>,
    /// If true, writes become durable at once.
    is_disk_fast: bool,
    /// If set, the replica is told that the machine has applied no more than this.
    stuck_at: Option<u64>,
    /// If true, the machine accepts membership changes at once.
    is_conf_decided: bool,
    undecided: VecDeque<(u64, MemberChange)>,
    /// The callers whose proposals were refused because this member was not the leader in the term
    /// that the proposal required.
    deposed: Vec<Name>,
}

/// Members and the messages between them.
#[derive(Default)]
struct Group {
    members: Vec<Member>,
    messages: VecDeque<Message>,
    /// Snapshot messages, which the test delivers itself.
    snapshots: Vec<Message>,
    /// Members that receive no messages.
    cut: Vec<u64>,
    /// Messages of this type are lost.
    lost: Option<raft::eraftpb::MessageType>,
    /// A member with a slow link, and the last entry that can reach it.
    slow_link: Option<(u64, u64)>,
    /// The number of messages that have arrived.
    delivered: usize,
}

const ELECTION_TICKS: usize = 10;

fn conf(voters: &[u64], learners: &[u64]) -> Conf {
    Conf {
        voters: voters.to_vec(),
        learners: learners.to_vec(),
    }
}

/// A snapshot at index 50 from member 1.
fn snapshot(to: u64, conf: &Conf) -> Message {
    let mut message = message(MsgSnapshot, 1, to, 0);
    let metadata = message.mut_snapshot().mut_metadata();
    (metadata.index, metadata.term) = (50, 2);
    metadata.set_conf_state(conf_state(conf));
    message
}

fn member(id: u64, conf: &Conf) -> Member {
    let log = MemoryLog::default();
    let mut recovered = Recovered::default();
    if !conf.voters.is_empty() {
        (recovered.truncated, recovered.last_index) = ((1, 1).into(), 1);
        (recovered.hard_state.term, recovered.hard_state.commit) = (1, 1);
    }
    let config = raft::Config {
        id,
        election_tick: ELECTION_TICKS,
        heartbeat_tick: 1,
        applied: recovered.last_index,
        check_quorum: true,
        pre_vote: true,
        max_inflight_msgs: 16,
        ..raft::Config::default()
    };
    let applied = recovered.last_index;
    let replica = Replica::new(ReplicaStart {
        config,
        log: log.clone(),
        recovered,
        conf: conf.clone(),
        source: Box::new(AppliedSnapshot),
        logger: raft_logger::raft_logger(),
        run: 100 + id,
        read_retry_ticks: 5,
        advance_election: false,
        catch_up_entries: None,
    });
    Member {
        replica: replica.unwrap(),
        log,
        conf: conf.clone(),
        applied,
        commands: Vec::new(),
        reads: Vec::new(),
        writes: VecDeque::new(),
        is_disk_fast: true,
        stuck_at: None,
        is_conf_decided: true,
        undecided: VecDeque::new(),
        deposed: Vec::new(),
    }
}

/// The start of a proposed entry, by which the replica recognises it. A text follows in place of a request.
fn encoded_header(id: u64) -> Vec<u8> {
    // Field by field, because a message would leave out the id 0.
    let mut header = Vec::new();
    let mut encoded = Vec::new();
    prost::encoding::uint64::encode(1, &id, &mut header);
    prost::encoding::bytes::encode(100, &header, &mut encoded);
    encoded
}

impl Member {
    fn propose(&mut self, id: u64, text: &'static str) -> Ticket {
        self.propose_in_term(id, text, None)
    }

    fn propose_in_term(&mut self, id: u64, text: &'static str, leader_term: Option<u64>) -> Ticket {
        let entry = Entry {
            data: [&encoded_header(id), text.as_bytes()].concat().into(),
            ..Entry::default()
        };
        let (waiter, ticket) = (Name(id), Ticket::default());
        let proposal = Proposal {
            id,
            entry,
            leader_term,
            waiter,
        };
        self.replica.propose(proposal, ticket.clone());
        ticket
    }

    fn propose_conf(&mut self, id: u64, kind: ConfChangeType, member_id: u64) {
        let kind = match kind {
            AddNode => MemberChangeKind::Add,
            AddLearnerNode => MemberChangeKind::AddLearner,
            RemoveNode => MemberChangeKind::Remove,
        };
        let change = MemberChange {
            kind: kind.into(),
            member: Some(member_of(member_id)),
            max_learners: 1,
        };
        let header = Header {
            id,
            ..Header::default()
        };
        let entry = entries::encode(header, change.into(), || None);
        self.replica.propose(
            Proposal {
                id,
                entry,
                leader_term: None,
                waiter: Name(id),
            },
            Ticket::default(),
        );
    }

    fn next_output(&mut self) -> Option<ReadyOutput<Name, Name>> {
        self.replica.feed_raft();
        self.replica.take_output()
    }

    /// Processes the replica's output, and returns the messages to send.
    fn carry_out(&mut self) -> Vec<Message> {
        let mut sent = Vec::new();
        while let Some(output) = self.next_output() {
            sent.extend(output.messages);
            self.deposed.extend(output.deposed);
            self.writes.extend(output.write);
            if let Some(snapshot) = output.apply.snapshot {
                let metadata = snapshot.get_metadata();
                self.applied = metadata.index;
                let members = metadata.get_conf_state();
                self.conf = conf(&members.voters, &members.learners);
            }
            for (entry, waiter) in output.apply.entries {
                assert_eq!(entry.index, self.applied + 1);
                self.applied = entry.index;
                if is_conf_change(&entry) {
                    let command = entries::EntryDecoder::default().command(&entry).unwrap();
                    let Some(Body::MemberChange(change)) = command.unwrap().body else {
                        panic!("not a membership change")
                    };
                    self.undecided.push_back((entry.index, change));
                    self.commands.push((Bytes::from_static(b"change"), waiter));
                } else if !entry.data.is_empty() {
                    let header = entries::proposal_id(&entry).map(encoded_header);
                    let text = entry.data.slice(header.unwrap_or_default().len()..);
                    self.commands.push((text, waiter));
                }
            }
            for (index, readers) in output.apply.reads {
                self.reads
                    .extend(readers.iter().map(|reader| (index, *reader)));
            }
            while self.is_conf_decided && !self.undecided.is_empty() {
                self.decide(true);
            }
            if self.is_disk_fast {
                sent.extend(self.sync());
            }
        }
        sent
    }

    /// Accepts or refuses the next membership change.
    fn decide(&mut self, agrees: bool) {
        let (index, change) = self.undecided.pop_front().unwrap();
        let id = change.member.as_ref().unwrap().id;
        if agrees {
            self.conf.voters.retain(|voter| *voter != id);
            self.conf.learners.retain(|learner| *learner != id);
            match change.kind() {
                MemberChangeKind::Add => self.conf.voters.push(id),
                MemberChangeKind::AddLearner => self.conf.learners.push(id),
                _ => {}
            }
            self.conf.voters.sort_unstable();
        }
        self.replica.conf_applied(index, self.conf.clone());
    }

    /// Persists all writes, and returns the messages that waited for them.
    fn sync(&mut self) -> Vec<Message> {
        let mut sent = Vec::new();
        while let Some(mut write) = self.writes.pop_front() {
            let mut log = self.log.0.borrow_mut();
            if write.snapshot.is_some() {
                log.clear();
            }
            if let Some(first) = write.entries.first() {
                log.retain(|entry| entry.index < first.index);
            }
            log.append(&mut write.entries);
            drop(log);
            sent.append(&mut write.messages);
            self.replica.persisted(write.number);
        }
        sent
    }

    fn voters(&self) -> Vec<u64> {
        let conf = self.replica.node.raft.prs().conf();
        let mut voters = conf.to_conf_state().voters;
        voters.sort_unstable();
        voters
    }

    fn texts(&self) -> Vec<&str> {
        let texts = self.commands.iter().map(|(text, _)| str::from_utf8(text));
        texts.map(Result::unwrap).collect()
    }

    fn answered(&self) -> Vec<u64> {
        let waiters = self.commands.iter().filter_map(|(_, waiter)| *waiter);
        waiters.map(|name| name.0).collect()
    }
}

impl Group {
    fn new(voters: u64) -> Group {
        let ids: Vec<u64> = (1..=voters).collect();
        let all = conf(&ids, &[]);
        Group {
            members: ids.iter().map(|id| member(*id, &all)).collect(),
            ..Group::default()
        }
    }

    /// A group that the first member leads, in term 2.
    fn led(voters: u64) -> Group {
        let mut group = Group::new(voters);
        group.elect(1);
        group
    }

    fn at(&mut self, id: u64) -> &mut Member {
        &mut self.members[id as usize - 1]
    }

    /// Lets an election timeout pass on all followers.
    fn forget_leader(&mut self) {
        for member in &mut self.members {
            if !member.replica.is_leader() {
                member.replica.node.raft.election_elapsed = ELECTION_TICKS;
            }
        }
    }

    fn elect(&mut self, id: u64) {
        self.forget_leader();
        for _ in 0..=2 * ELECTION_TICKS {
            if self.at(id).replica.is_leader() {
                return;
            }
            self.tick(id);
        }
        panic!("{id} was not elected");
    }

    fn tick(&mut self, id: u64) {
        let member = self.at(id);
        member
            .replica
            .tick(member.stuck_at.unwrap_or(member.applied));
        self.settle();
    }

    fn ticks(&mut self, id: u64, count: usize) {
        (0..count).for_each(|_| self.tick(id));
    }

    fn tick_all(&mut self, count: usize) {
        for _ in 0..count {
            (1..=self.members.len() as u64).for_each(|id| self.tick(id));
        }
    }

    /// Lets time pass on disks whose syncs take the given numbers of ticks.
    fn tick_with_syncs(&mut self, sync_ticks: &[u64], count: usize) {
        for (member, ticks) in self.members.iter_mut().zip(sync_ticks) {
            member.is_disk_fast = *ticks == 0;
        }
        for _ in 0..count {
            self.tick_all(1);
            for (id, ticks) in (1..).zip(sync_ticks) {
                if self.at(id).replica.backlog.sync_ticks() >= *ticks {
                    self.sync(id);
                }
            }
            self.settle();
        }
    }

    /// The leader and the term that a member knows.
    fn leader_at(&mut self, id: u64) -> (u64, u64) {
        let role = self.at(id).replica.role();
        (role.leader, role.term)
    }

    /// Persists a member's writes, and queues the messages that waited for them.
    fn sync(&mut self, id: u64) {
        let sent = self.at(id).sync();
        self.messages.extend(sent);
    }

    /// Commits commands through member 1, one at a time. Returns its applied index.
    fn write(&mut self, count: u64) -> u64 {
        for id in 0..count {
            self.at(1).propose(id, "x");
            self.settle();
        }
        self.at(1).applied
    }

    fn collect(&mut self) {
        for member in &mut self.members {
            self.messages.extend(member.carry_out());
        }
    }

    /// Runs all members until they are idle.
    fn settle(&mut self) {
        self.collect();
        while let Some(mut message) = self.messages.pop_front() {
            let (from, to) = (message.from, message.to);
            if let Some((_, last)) = self.slow_link.filter(|(id, _)| *id == to) {
                message.entries.retain(|entry| entry.index <= last);
            }
            let is_lost = self.cut.contains(&from)
                || self.cut.contains(&to)
                || self.lost == Some(message.msg_type);
            if message.get_msg_type() == MsgSnapshot {
                self.snapshots.push(message);
            } else if !is_lost && to as usize <= self.members.len() {
                self.delivered += 1;
                self.at(to).replica.step(message);
            }
            self.collect();
        }
    }
}

#[test]
fn a_command_is_answered_where_it_was_proposed() {
    let mut group = Group::led(3);
    group.at(3).propose(7, "from a follower");
    group.at(1).propose(8, "from the leader");
    group.settle();
    for id in 1..=3 {
        let mut texts = group.at(id).texts();
        texts.sort_unstable();
        assert_eq!(texts, ["from a follower", "from the leader"]);
    }
    assert_eq!(group.at(1).answered(), [8]);
    assert_eq!(group.at(2).answered(), [0; 0]);
    assert_eq!(group.at(3).answered(), [7]);
}

#[test]
fn a_command_waits_for_a_leader() {
    let mut group = Group::new(3);
    group.at(2).propose(7, "early");
    group.settle();
    group.elect(1);
    assert_eq!(group.at(2).answered(), [7]);
}

#[test]
fn nothing_is_applied_before_it_is_durable_here() {
    let mut group = Group::led(3);
    group.at(2).is_disk_fast = false;
    group.write(1);
    assert_eq!(group.at(1).texts(), ["x"]);
    assert_eq!(group.at(2).texts(), [""; 0]);
    group.sync(2);
    group.settle();
    group.tick(1);
    assert_eq!(group.at(2).texts(), ["x"]);
}

#[test]
fn readers_share_a_round_and_see_what_was_committed() {
    let mut group = Group::led(3);
    let committed = group.write(1);
    group.at(3).replica.read(vec![Name(1), Name(2)]);
    group.settle();
    group.at(1).replica.read(vec![Name(3)]);
    group.settle();
    assert_eq!(group.at(3).reads, [1, 2].map(|id| (committed, Name(id))));
    assert_eq!(group.at(1).reads, [(committed, Name(3))]);
}

#[test]
fn a_leader_cut_off_answers_readers_only_through_the_next_leader() {
    let mut group = Group::led(3);
    group.cut = vec![1];
    group.at(1).replica.read(vec![Name(1)]);
    group.ticks(1, ELECTION_TICKS / 2);
    group.elect(2);
    group.at(2).propose(7, "newer");
    group.settle();
    assert_eq!(group.at(2).answered(), [7]);
    assert_eq!(group.at(1).reads, []);
    group.cut.clear();
    group.tick(2);
    let newer = group.at(2).applied;
    assert_eq!(
        group.at(1).reads,
        [(newer, Name(1))],
        "the read is repeated"
    );
}

#[test]
fn a_read_waits_only_for_the_first_commit_of_the_term() {
    let mut group = Group::led(3);
    // Member 2 becomes the leader, but its first entry does not reach the other members.
    group.cut = vec![1];
    group.lost = Some(MsgAppend);
    group.elect(2);
    group.lost = None;
    group.at(2).replica.read(vec![Name(1)]);
    group.collect();
    let mut request = with_entry(message(MsgReadIndex, 3, 2, 0), "a reader of member 3");
    request.term = 0;
    group.at(2).replica.step(request);
    group.settle();
    assert_eq!(group.at(2).reads, []);
    // After a heartbeat the entry is sent again. Once it commits, the reads finish at once.
    group.tick(2);
    let opened = group.at(2).applied;
    assert_eq!(group.at(2).reads, [(opened, Name(1))]);
    assert!(group.at(2).replica.held.is_empty());
}

#[test]
fn a_retry_has_a_context_of_its_own() {
    let mut group = Group::led(3);
    group.at(3).replica.read(vec![Name(1)]);
    let mut contexts = Vec::new();
    for _ in 0..22 {
        for message in group.at(3).carry_out() {
            if message.get_msg_type() == MsgReadIndex {
                contexts.push(message.entries[0].data.clone());
            }
        }
        // Heartbeats prevent an election.
        group.at(3).replica.step(message(MsgHeartbeat, 1, 3, 0));
        let applied = group.at(3).applied;
        group.at(3).replica.tick(applied);
    }
    assert!(contexts.len() >= 4, "{contexts:?}");
    let count = contexts.len();
    contexts.sort_unstable();
    contexts.dedup();
    assert_eq!(contexts.len(), count, "a context was reused");
    // The response to any of the requests ends the round.
    let answer = with_entry(message(MsgReadIndexResp, 1, 3, 2), contexts[0].clone());
    group.at(3).replica.step(answer);
    group.at(3).carry_out();
    assert_eq!(group.at(3).reads, [(2, Name(1))]);
}

#[test]
fn a_membership_change_waits_for_the_machine_and_the_disk() {
    let mut group = Group::led(1);
    group.at(1).is_conf_decided = false;
    group.at(1).is_disk_fast = false;
    group.at(1).propose_conf(7, AddNode, 2);
    group.collect();
    // The entry is durable, but its commit index is not.
    group.at(1).sync();
    group.collect();
    assert_eq!(group.at(1).undecided.len(), 1);
    assert_eq!(group.at(1).voters(), [1]);
    group.at(1).decide(true);
    assert_eq!(group.at(1).voters(), [1], "the commit is not durable");
    let index = group.at(1).applied;
    let saved = group.at(1).writes.back().unwrap();
    assert!(saved.hard_state.as_ref().unwrap().commit >= index);
    group.at(1).sync();
    assert_eq!(group.at(1).voters(), [1, 2]);
}

/// A lease expiry is proposed for one term only. If a former leader forwarded the expiry, etcd
/// would apply it even though the new leader has renewed the lease.
#[test]
fn a_proposal_for_one_term_is_never_forwarded() {
    let mut group = Group::led(3);
    group.at(1).propose_in_term(1, "in time", Some(2));
    group.settle();
    assert!(group.at(1).replica.transfer_leadership(2));
    group
        .at(1)
        .propose_in_term(2, "during the transfer", Some(2));
    group.settle();
    assert!(group.at(2).replica.is_leader());
    group.at(1).propose_in_term(3, "on a follower", Some(2));
    group.at(2).propose_in_term(4, "in a later term", Some(2));
    group.settle();
    assert_eq!(group.at(2).texts(), ["in time"]);
    assert_eq!(group.at(1).deposed, [Name(2), Name(3)]);
    assert_eq!(group.at(2).deposed, [Name(4)]);
}

#[test]
fn a_learner_is_added_through_a_follower() {
    let mut group = Group::led(3);
    group.at(2).propose_conf(9, AddLearnerNode, 4);
    group.settle();
    assert_eq!(group.at(1).conf.learners, [4]);
    assert_eq!(group.at(2).answered(), [9]);
}

#[test]
fn an_undecodable_membership_change_is_dropped() {
    let mut group = Group::led(3);
    let mut change = ConfChange {
        node_id: 3,
        context: Bytes::from_static(b"no command"),
        ..ConfChange::default()
    };
    change.set_change_type(RemoveNode);
    let unknown = change.write_to_bytes().unwrap();
    let unreadable = [
        (EntryType::EntryConfChange, b"no change".to_vec()),
        (EntryType::EntryConfChange, unknown),
        (EntryType::EntryConfChangeV2, Vec::new()),
    ];
    let before = group.at(1).applied;
    for (kind, data) in unreadable {
        let mut message = with_entry(message(MsgPropose, 2, 1, 0), data);
        (message.term, message.entries[0].entry_type) = (0, kind);
        group.at(1).replica.step(message);
        group.settle();
    }
    assert_eq!(group.at(1).applied, before);
    group.at(2).propose_conf(9, RemoveNode, 3);
    group.settle();
    assert_eq!(group.at(1).voters(), [1, 2], "a valid change is applied");
}

/// The leader appends a membership change only by itself.
#[test]
fn a_membership_change_that_comes_with_another_entry_is_dropped() {
    let mut group = Group::led(3);
    let before = group.at(1).applied;
    group.at(2).propose_conf(7, RemoveNode, 3);
    let proposal = group.at(2).carry_out().remove(0);
    assert_eq!(proposal.msg_type, MsgPropose);

    group.at(1).replica.step(with_entry(proposal, "x"));
    group.settle();
    assert_eq!(group.at(1).applied, before);
}

#[test]
fn a_refused_membership_change_does_not_block_the_next() {
    let mut group = Group::led(3);
    for id in 1..=3 {
        group.at(id).is_conf_decided = false;
    }
    group.at(1).propose_conf(7, AddNode, 4);
    // Raft would refuse the next two changes while the first is pending. The last change is
    // proposed on a follower, which forwards it.
    group.at(1).propose_conf(8, RemoveNode, 3);
    group.at(2).propose_conf(9, AddLearnerNode, 5);
    group.settle();
    for agrees in [false, true, true] {
        assert_eq!(group.at(1).undecided.len(), 1, "one at a time");
        for id in 1..=3 {
            if !group.at(id).undecided.is_empty() {
                group.at(id).decide(agrees);
            }
        }
        group.settle();
        group.tick(1);
    }
    assert_eq!(group.at(1).voters(), [1, 2]);
    let conf = group.at(1).replica.node.raft.prs().conf().to_conf_state();
    assert_eq!((conf.voters.len(), conf.learners), (2, vec![5]));
    assert_eq!(group.at(1).answered(), [7, 8]);
}

#[test]
fn the_followers_of_a_removed_leader_elect_another_at_once() {
    let mut group = Group::led(3);
    group.at(1).propose_conf(7, RemoveNode, 1);
    group.settle();
    assert!(!group.at(1).replica.is_leader());
    assert!(group.at(2).replica.is_leader() || group.at(3).replica.is_leader());
    assert_eq!(group.at(2).voters(), [2, 3]);
    assert_eq!(group.at(1).answered(), [7]);
}

/// The removed leader stops, so the other member must become the leader without its vote.
#[test]
fn the_leader_of_two_that_is_removed_leaves_the_other_able_to_lead() {
    remove_the_leader_of_two(&[]);
}

/// The leader hands over while its removal is under way.
#[test]
fn a_request_to_campaign_waits_for_the_commit_of_the_leaders_removal() {
    remove_the_leader_of_two(&[message(MsgTimeoutNow, 1, 2, 2)]);
}

#[test]
fn a_removed_leaders_last_heartbeats_do_not_end_the_election() {
    let mut group = Group::led(3);
    let farewell = remove_the_leader(&mut group);
    group.cut = vec![1];
    for heartbeat in farewell.iter().chain(&farewell) {
        group.at(heartbeat.to).replica.step(heartbeat.clone());
        group.collect();
    }
    group.settle();
    assert_eq!(group.leader_at(2), (3, 3));
}

#[test]
fn a_removed_leader_repeats_its_commit_index_to_the_last_voter() {
    let mut group = Group::led(2);
    let _lost = remove_the_leader(&mut group);
    group.cut = vec![1];
    group.ticks(1, ELECTION_TICKS - 1);
    assert_eq!(group.at(2).voters(), [1, 2]);
    group.cut.clear();
    group.tick(1);
    assert_eq!(group.at(2).voters(), [2]);

    // A longer repetition would keep delaying the election.
    let removed = group.at(1);
    removed.replica.tick(removed.applied);
    assert_eq!(removed.carry_out(), []);
    group.elect(2);
}

/// Member 4 is down. Members 2 and 3 are a quorum only once the removal has reached one of them.
#[test]
fn a_removed_leader_repeats_its_commit_index_to_every_voter() {
    let mut group = Group::led(4);
    let _lost = remove_the_leader(&mut group);
    group.cut = vec![4];
    group.tick(1);
    assert_eq!(group.leader_at(2), (3, 3));
}

/// Removes member 1 and returns its last messages. The other members do not know yet that the
/// removal is committed.
fn remove_the_leader(group: &mut Group) -> Vec<Message> {
    group.at(1).is_conf_decided = false;
    group.at(1).propose_conf(7, RemoveNode, 1);
    group.collect();
    while group.at(1).undecided.is_empty() {
        let message = group.messages.pop_front().unwrap();
        group.at(message.to).replica.step(message);
        group.collect();
    }
    // The other acknowledgements arrive, but all messages with the new commit index are lost.
    group.lost = Some(MsgAppend);
    group.settle();
    group.lost = None;
    let index = group.at(1).applied;
    group.at(1).decide(true);
    let last = group.at(1).carry_out();
    assert_eq!(last[0].commit, index);
    last
}

/// The messages in `first` arrive before the leader's farewell.
fn remove_the_leader_of_two(first: &[Message]) {
    let mut group = Group::led(2);
    let farewell = remove_the_leader(&mut group);
    group.cut = vec![1];
    for message in first.iter().chain(&farewell) {
        group.at(2).replica.step(message.clone());
    }
    group.settle();
    assert_eq!(group.at(2).voters(), [2]);
    assert!(group.at(2).replica.is_leader());
    group.at(2).propose(8, "alone");
    group.settle();
    assert_eq!(group.at(2).answered(), [8]);
}

#[test]
fn a_candidate_that_is_not_elected_tries_again_soon() {
    let mut group = Group::led(3);
    group.cut = vec![1];
    // Member 3 has just heard from the leader, so it ignores vote requests.
    let is_candidate = |group: &mut Group| group.at(2).replica.role().role != StateRole::Follower;
    let mut waited = 0;
    while !is_candidate(&mut group) {
        group.tick(2);
        waited += 1;
        assert!(waited <= 2 * ELECTION_TICKS);
    }
    assert!(!group.at(2).replica.is_leader());
    group.at(3).replica.node.raft.election_elapsed = ELECTION_TICKS;
    // The retry delay depends on a voter's rank by id. Member 2 is the second of three, so it
    // retries after 0.6 election timeouts.
    for _ in 0..ELECTION_TICKS * 6 / 10 {
        assert!(!group.at(2).replica.is_leader(), "it retried too early");
        group.tick(2);
    }
    assert!(group.at(2).replica.is_leader());
}

#[test]
fn proposals_during_a_leadership_transfer_are_not_lost() {
    let mut group = Group::led(3);
    group.cut = vec![2];
    assert!(group.at(1).replica.transfer_leadership(2));
    group.at(1).propose(7, "here");
    group.at(3).propose(8, "there");
    group.settle();
    assert_eq!(group.at(1).texts(), [""; 0]);
    // The transfer fails, and the leader resumes after an election timeout.
    group.ticks(1, ELECTION_TICKS + 1);
    let mut texts = group.at(1).texts();
    texts.sort_unstable();
    assert_eq!(texts, ["here", "there"]);
}

#[test]
fn an_old_rejection_does_not_set_a_follower_back() {
    let mut group = Group::led(3);
    let applied = group.write(10);
    assert_eq!(group.at(1).replica.matched(2).unwrap(), applied);
    // This makes the leader probe the follower again.
    group.at(1).replica.unreachable(2);
    let mut rejection = message(MsgAppendResponse, 2, 1, applied);
    (rejection.reject, rejection.reject_hint, rejection.log_term) = (true, 1, 1);
    group.at(1).replica.step(rejection);
    let after = group.at(1).replica.node.raft.prs().get(2).unwrap();
    assert!(after.next_idx > after.matched, "{after:?}");
}

#[test]
fn a_joining_member_stays_quiet_and_installs_a_snapshot() {
    let mut joining = member(4, &Conf::default());
    for _ in 0..5 * ELECTION_TICKS {
        joining.replica.tick(0);
        assert_eq!(joining.carry_out(), []);
    }
    joining.is_disk_fast = false;
    joining.replica.step(snapshot(4, &conf(&[1, 2, 3], &[4])));
    let sent: Vec<_> = joining
        .carry_out()
        .iter()
        .map(Message::get_msg_type)
        .collect();
    assert_eq!(sent, [MsgReadIndex], "only the probe precedes the install");
    joining
        .replica
        .step(with_entry(message(MsgReadIndexResp, 1, 4, 50), "probe"));
    assert_eq!(joining.applied, 50);
    assert!(joining.replica.writes.is_installing());
    // Ticks during the install cause no output.
    for _ in 0..3 * ELECTION_TICKS {
        joining.replica.tick(50);
    }
    assert!(joining.next_output().is_none());
    let sent = joining.sync();
    assert!(!joining.replica.writes.is_installing());
    let answer = sent.iter().find(|sent| sent.msg_type == MsgAppendResponse);
    assert_eq!(answer.unwrap().index, 50);
    assert_eq!(joining.replica.node.raft.raft_log.applied, 50);
    assert_eq!(joining.voters(), [1, 2, 3]);

    let mut append = with_entry(message(MsgAppend, 1, 4, 50), "next");
    (append.log_term, append.commit) = (2, 51);
    joining.is_disk_fast = true;
    joining.replica.step(append);
    joining.carry_out();
    assert_eq!(joining.texts(), ["next"]);
}

#[test]
fn a_stale_applied_index_is_ignored_during_an_install() {
    let mut group = Group::led(2);
    let before = group.write(3);
    let follower = group.at(2);
    assert!(before > follower.replica.node.raft.raft_log.applied);
    follower.is_disk_fast = false;
    follower.replica.step(snapshot(2, &conf(&[1, 2], &[])));
    follower.carry_out();
    assert!(follower.replica.writes.is_installing());
    follower.replica.tick(before);
    follower.sync();
    assert_eq!(follower.replica.node.raft.raft_log.applied, 50);

    // An immediate election must not read trimmed entries.
    follower.is_disk_fast = true;
    follower.replica.step(message(MsgTimeoutNow, 1, 2, 0));
    follower.carry_out();
    assert_eq!(follower.replica.node.raft.term, 3);
}

#[test]
fn the_last_voter_left_does_not_win_before_its_log_is_durable() {
    let mut group = Group::led(2);
    group.at(2).is_disk_fast = false;
    group.at(1).propose_conf(7, RemoveNode, 1);
    // The removal commits only when member 2 has persisted it.
    for _ in 0..3 {
        group.settle();
        group.sync(2);
    }
    group.settle();
    group.at(2).propose(8, "x");
    for _ in 0..5 * ELECTION_TICKS {
        group.tick(2);
        group.sync(2);
    }
    group.settle();
    assert_eq!(group.at(2).voters(), [2]);
    assert!(group.at(2).replica.is_leader());
    group.sync(2);
    group.settle();
    assert_eq!(group.at(2).answered(), [8]);
}

/// If the voter sent entries before its vote was durable, it could crash and then lead the same
/// term again with different entries.
#[test]
fn a_sole_voter_tells_its_learner_nothing_before_its_vote_is_durable() {
    let all = conf(&[1], &[2]);
    let mut group = Group {
        members: vec![member(1, &all), member(2, &all)],
        ..Group::default()
    };
    group.at(1).is_disk_fast = false;
    group.at(1).replica.campaign_if_alone().unwrap();
    group.at(1).propose(7, "x");
    assert_eq!(group.at(1).carry_out(), []);
    assert!(group.at(1).replica.is_leader());
    for _ in 0..3 {
        let sent = group.at(1).sync();
        assert!(!sent.is_empty() || group.at(2).texts() == ["x"]);
        group.messages.extend(sent);
        group.settle();
    }
    assert_eq!(group.at(1).answered(), [7]);
    assert_eq!(group.at(2).texts(), ["x"]);
    group.at(1).propose(8, "y");
    // Later entries need not wait for the leader's disk.
    assert_ne!(group.at(1).carry_out(), []);
}

#[test]
fn trimming_keeps_the_configured_catch_up_entries() {
    let mut group = Group::led(2);
    group.at(1).replica.trimming = Trimming::new(Some(5));
    let applied = group.write(20);
    group.tick(1);
    let truncated = group.at(1).replica.trim_log(applied);
    assert_eq!(truncated, Some((applied - 5, 2).into()));
    assert_eq!(group.at(1).replica.trim_log(applied), None);
}

#[test]
fn the_log_is_kept_for_a_lagging_peer() {
    let mut group = Group::led(3);
    let first = group.write(20);
    // The entries since the previous flush are always kept.
    assert_eq!(group.at(1).replica.trim_log(first), None);
    group.cut = vec![3];
    let second = group.write(20);
    assert_eq!(
        group.at(1).replica.trim_log(second),
        Some((first, 2).into())
    );
    // Member 3 has responded recently and needs the entries after `first`.
    let third = group.write(10);
    assert_eq!(group.at(1).replica.trim_log(third), None);
    group.cut.clear();
    group.ticks(1, 4);
    assert_eq!(group.at(3).applied, third);
    let index = group.at(1).replica.trim_log(third).unwrap().index;
    assert_eq!(index, third);
}

/// While a snapshot is in transit, trimming must wait even beyond `MAX_POSTPONED_TRIMS`. Otherwise
/// the receiver would need another snapshot.
#[test]
fn the_log_is_kept_for_a_snapshot_in_transit() {
    let mut group = Group::led(3);
    group.cut = vec![3];
    let write_and_trim = |group: &mut Group| {
        let applied = group.write(5);
        group.tick(1);
        group.at(1).replica.trim_log(applied)
    };
    // Tick for so long that member 3 counts as down.
    for _ in 0..4 * ELECTION_TICKS {
        write_and_trim(&mut group);
    }
    group.cut.clear();
    while group.snapshots.is_empty() {
        group.tick(1);
    }
    let snapshot = group.snapshots.pop().unwrap();
    let index = snapshot.get_snapshot().get_metadata().index;
    let assert_kept = |group: &mut Group| {
        for _ in 0..3 * MAX_POSTPONED_TRIMS {
            assert!(write_and_trim(group).is_none_or(|trimmed| trimmed.index <= index));
        }
    };
    assert_kept(&mut group);
    // The snapshot has arrived, and is being installed.
    group.at(3).is_disk_fast = false;
    group.at(3).replica.step(snapshot);
    group.at(1).replica.snapshot_sent(3, true);
    assert_kept(&mut group);
    group.sync(3);
    group.at(3).is_disk_fast = true;
    group.ticks(1, ELECTION_TICKS);
    let applied = group.at(1).applied;
    assert_eq!(group.at(3).applied, applied);
    assert_eq!(group.snapshots.len(), 0, "one snapshot is enough");
    assert!(write_and_trim(&mut group).is_some_and(|cut_to| cut_to.index > index));
}

#[test]
fn a_follower_that_installs_a_snapshot_counts_for_the_quorum() {
    let mut group = Group::led(3);
    group.cut = vec![3];
    group.at(1).replica.trimming = Trimming::new(Some(0));
    for id in 0..3 * ELECTION_TICKS as u64 {
        group.at(1).propose(id, "x");
        group.tick(1);
    }
    let applied = group.at(1).applied;
    group.at(1).replica.trim_log(applied).unwrap();
    group.cut = vec![2];
    group.tick(1);
    let snapshot = group.snapshots.pop().unwrap();
    group.at(3).is_disk_fast = false;
    group.at(3).replica.step(snapshot);
    group.at(1).replica.snapshot_sent(3, true);
    for _ in 0..3 * ELECTION_TICKS {
        group.tick(1);
        group.tick(3);
    }
    assert!(group.at(3).replica.writes.is_installing());
    let matched = group.at(1).replica.matched(3).expect("it still leads");
    assert!(matched < applied, "the snapshot is not acknowledged");
    assert_eq!(group.snapshots, []);
}

#[test]
fn a_read_without_a_leader_counts_as_slow() {
    let mut lonely = member(1, &conf(&[1, 2, 3], &[]));
    let slow_in_ten_ticks =
        |member: &mut Member| (0..10).filter(|_| member.replica.tick(1)).count();
    assert_eq!(slow_in_ten_ticks(&mut lonely), 0);
    lonely.replica.read(vec![Name(1)]);
    assert_eq!(slow_in_ten_ticks(&mut lonely), 2);
}

#[test]
fn members_that_hold_committed_entries_still_commit_confirm_and_vote() {
    let mut group = Group::led(3);
    for id in [1, 2] {
        group.at(id).replica.hold_committed(true);
    }
    group.at(1).propose(7, "held");
    group.at(1).replica.read(vec![Name(8)]);
    group.tick_all(3 * ELECTION_TICKS);
    assert!(group.at(1).replica.is_leader());
    assert_eq!(group.at(1).reads.len(), 1);
    assert_eq!(group.at(3).texts(), ["held"]);
    assert!(group.at(1).texts().is_empty() && group.at(2).texts().is_empty());

    group.cut = vec![1];
    group.elect(2);
    group.at(2).replica.hold_committed(false);
    group.settle();
    assert_eq!(group.at(2).texts(), ["held"]);
}

#[test]
fn a_member_that_holds_a_membership_change_votes_but_does_not_campaign() {
    let mut group = Group::led(3);
    group.at(2).replica.hold_committed(true);
    group.at(1).propose_conf(7, AddLearnerNode, 4);
    group.settle();
    group.cut = vec![1];
    group.ticks(2, 3 * ELECTION_TICKS);
    assert_eq!(group.at(2).replica.role().role, StateRole::Follower);
    group.ticks(3, 2 * ELECTION_TICKS);
    assert!(group.at(3).replica.is_leader());
}

/// raft-rs #530: an election reads the entries after raft's applied index all at once.
#[test]
fn an_election_does_not_read_the_entries_that_wait_for_the_machine() {
    let mut group = Group::led(3);
    let applied = group.at(2).applied;
    let committed = group.write(20);
    let replica = &mut group.at(2).replica;
    replica.tick(applied);
    assert_eq!(replica.node.raft.raft_log.applied, committed);
    assert_eq!(replica.node.store().applied_index(), applied);
}

/// etcd-io/raft #397: older releases of etcd repeat the context when they retry a request.
#[test]
fn an_old_heartbeat_response_does_not_confirm_a_repeated_read_request() {
    let mut group = Group::led(3);
    let request = with_entry(message(MsgReadIndex, 2, 1, 0), "context");
    let confirmation = |heartbeats: Vec<Message>| Message {
        context: heartbeats[0].context.clone(),
        ..message(MsgHeartbeatResponse, 3, 1, 0)
    };
    let leader = group.at(1);
    let mut step = |message: &Message| {
        leader.replica.step(message.clone());
        leader.carry_out()
    };
    let first = confirmation(step(&request));
    let responses = step(&first);
    assert_eq!(responses[0].msg_type, MsgReadIndexResp);
    assert_eq!(responses[0].entries[0].data, "context");

    let second = confirmation(step(&request));
    assert_eq!(step(&first), []);
    assert_eq!(step(&second), responses);
    assert_eq!(step(&message(MsgReadIndex, 2, 1, 0)), []);
}

#[test]
fn a_message_without_a_term_does_not_lower_a_candidates_term() {
    let all = conf(&[1, 2, 3], &[]);
    let append = message(MsgAppend, 1, 3, 1);
    for mut message in [append, message(MsgHeartbeat, 1, 3, 0), snapshot(3, &all)] {
        let mut group = Group::led(3);
        let candidate = group.at(3);
        candidate.replica.node.campaign().unwrap();
        message.term = 0;
        candidate.replica.step(message);
        candidate.carry_out();
        assert_eq!(candidate.replica.role().term, 2);
    }
}

#[test]
#[should_panic(expected = "is reported as durable")]
fn a_write_that_was_not_issued_cannot_become_durable() {
    member(1, &conf(&[1, 2], &[])).replica.persisted(1);
}

#[test]
#[should_panic(expected = "must not follow")]
fn a_second_vote_in_one_term_is_not_written() {
    let mut group = Group::led(3);
    group.at(2).replica.node.raft.vote = 3;
    group.at(2).carry_out();
}
