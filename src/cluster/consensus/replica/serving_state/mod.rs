//! Whether this member can serve its clients.
//!
//! There are four kinds of trouble:
//!
//! - It is *out of touch* with its leader or its majority.
//! - Its disk is [overdue](super::backlog).
//! - It is [behind](log_lag): it lacks a committed entry, because its link or its disk is slow.
//! - The log is *stuck*: an entry waits, and nothing commits. The cause may be on other members.
//!
//! The longer the trouble lasts, the more the member does. Times are in election timeouts:
//!
//! | the member | out of touch | overdue | behind | stuck |
//! |---|---|---|---|---|
//! | keeps new commands from raft, so that they can be withdrawn | at once | 1/4 (a) | | 4 |
//! | sends clients to other members | 2 | 1 (a, b) | 1 (e) | |
//! | ends streams that require a leader | 3 (c, d) | | | |
//! | is not ready | 3 (c) | 3 (b) | | 4 |
//!
//! (a) Not while the member keeps up by [applying early](super::early_apply).
//! (b) Only if the others have committed an entry that this disk lacks.
//! (c) Time with a late disk does not count. The election may only be waiting for this member's vote.
//! (d) Only once the member has known no leader for 2.5.
//! (e) Only with `--stele-redirect-when-behind`. Calls that stay still get their answers, and a
//! redirected client that knows no other member can lose calls.
//!
//! During an election all members are out of touch, and clients would be sent to the failed leader.
//! So that rule waits for as long as an election takes: 5 instead of 2 once the member has voted.

mod entry_timer;
mod log_lag;

use raft::eraftpb::{Entry, MessageType};

pub(super) use self::entry_timer::EntryTimer;
pub(super) use self::log_lag::LogLag;
use super::{Cancellable, Replica, StoredLog};

/// etcd ends no stream within this many election timeouts of a cut (GEN-19).
const TIMEOUTS_UNTIL_UNREADY: u64 = 3;

/// etcd looks for its leader once per election timeout, and ends streams at the third miss. That is
/// two to three timeouts after it has given the leader up. With less than their mean, more streams
/// would end in a short outage than on etcd, and with more, clients would move later.
const LEADERLESS_HALF_TIMEOUTS: u64 = 5;

/// With syncs of this many election timeouts, most writes would time out anyway.
const TIMEOUTS_UNTIL_STUCK: u64 = 4;

/// What keeps this member from serving its clients. In the default state, nothing does.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ServingState {
    /// Clients are redirected, because another member would probably answer sooner.
    pub(crate) redirects_clients: bool,
    /// The member lacks committed entries, so it answers late.
    pub(crate) is_behind: bool,
    /// The member can do nothing that needs a leader.
    pub(crate) is_cut_off: bool,
    /// The member knows no leader, and has had no contact with one for an election timeout. Before
    /// that, etcd would still trust its leader.
    pub(crate) refuses_streams: bool,
    /// The member is cut off, and has known no leader for 2.5 election timeouts.
    pub(crate) ends_streams: bool,
    /// The member's disk hangs while the others write. The member may still serve, but the cluster
    /// cannot count on it, so it is not ready.
    pub(crate) is_stalled: bool,
    /// No write finishes here, and perhaps on no other member either.
    pub(crate) is_stuck: bool,
}

impl ServingState {
    /// Whether the member reports that it is not ready.
    pub(crate) fn is_unready(self) -> bool {
        self.is_cut_off || self.is_stalled || self.is_stuck
    }

    /// Whether the member serves its clients, even if late.
    pub(in crate::cluster::consensus) fn serves(self) -> bool {
        !self.redirects_clients && !self.refuses_streams && !self.is_unready()
    }
}

/// Measures for how long nothing has committed. That alone is no reason to change the leader.
#[derive(Default)]
pub(super) struct StuckTimer {
    /// The commit index at the last tick.
    committed: u64,
    /// The ticks for which a later entry has been waiting.
    ticks: u64,
    /// The next output should write the hard state again, to test the disk. A leader has output
    /// after each tick, because of its heartbeats.
    pub(super) is_disk_probe_due: bool,
}

/// Tracks a follower's contact with its leader, or a leader's with its majority.
#[derive(Default)]
pub(super) struct Contact {
    has_known_leader: bool,
    /// The last tick at which this member was in touch.
    last_tick: u64,
    /// The ticks since then at which this member's disk was not late.
    timely_ticks: u64,
    /// Those of `timely_ticks` at which this member knew no leader.
    leaderless_ticks: u64,
    /// Messages to the leader may be getting lost, even if the leader's messages arrive. The
    /// response to a read index request confirms that they arrive.
    pub(super) is_unconfirmed: bool,
}

impl<L: StoredLog, W: Cancellable, R: Cancellable> Replica<L, W, R> {
    pub(in crate::cluster::consensus) fn serving_state(&self) -> ServingState {
        let out_of_touch_timeouts = (self.tick - self.contact.last_tick) / self.election_ticks;
        let was_just_in_touch = self.contact.has_known_leader && out_of_touch_timeouts == 0;
        let unready_ticks = TIMEOUTS_UNTIL_UNREADY * self.election_ticks;
        let is_cut_off = self.contact.timely_ticks >= unready_ticks;
        let leaderless_limit = LEADERLESS_HALF_TIMEOUTS * self.election_ticks / 2;
        let stalled_ticks = if self.durable_index() < self.known_commit() {
            self.backlog.overdue_ticks(self.election_ticks)
        } else {
            0
        };

        let is_out_of_touch = out_of_touch_timeouts >= self.election.longest_timeouts();
        let waits_for_disk = stalled_ticks.min(self.apply_lag.ticks()) >= self.election_ticks;

        ServingState {
            redirects_clients: is_out_of_touch || waits_for_disk,
            is_behind: self.log_lag.is_behind(),
            is_cut_off,
            refuses_streams: self.node.raft.leader_id == 0 && !was_just_in_touch,
            ends_streams: is_cut_off && self.contact.leaderless_ticks >= leaderless_limit,
            is_stalled: stalled_ticks >= unready_ticks,
            is_stuck: self.is_stuck(),
        }
    }

    /// Whether a command that raft gets now is likely to be answered.
    pub(super) fn can_propose(&self) -> bool {
        // A new leader counts only after `record_leader`.
        self.node.raft.leader_id == self.last_role.leader
            && self.is_in_touch()
            && (!self.is_disk_late() || self.keeps_up_without_disk())
            && self.has_room_for_entries()
    }

    fn keeps_up_without_disk(&self) -> bool {
        self.may_apply_early() && self.apply_lag.ticks() <= self.pause_ticks()
    }

    fn known_commit(&self) -> u64 {
        self.node
            .raft
            .raft_log
            .committed
            .max(self.apply_lag.read_index)
    }

    pub(super) fn tick_lags(&mut self, applied: u64) {
        let committed = self.known_commit();
        self.apply_lag.tick(applied, committed, self.election_ticks);

        let held = self.durable_index().max(applied);
        self.log_lag.tick(held, committed, self.election_ticks);
    }

    /// Entries stay in memory until they are committed and durable.
    pub(super) fn has_room_for_entries(&self) -> bool {
        !self.backlog.is_full() && !self.is_stuck()
    }

    pub(super) fn is_disk_late(&self) -> bool {
        self.backlog.overdue_ticks(self.election_ticks) > self.pause_ticks()
    }

    fn is_stuck(&self) -> bool {
        self.stuck_timer.committed == self.node.raft.raft_log.committed
            && self.stuck_timer.ticks >= TIMEOUTS_UNTIL_STUCK * self.election_ticks
    }

    pub(super) fn tick_stuck_timer(&mut self) {
        let log = &self.node.raft.raft_log;
        let committed = log.committed;
        if committed != self.stuck_timer.committed {
            self.stuck_timer = StuckTimer {
                committed,
                ..StuckTimer::default()
            };
        }
        if committed < log.last_index() {
            self.stuck_timer.ticks += 1;
        }

        // A stuck leader takes no entries, and only a sync can show that its disk hangs. Its
        // majority may be waiting for a snapshot from that disk.
        self.stuck_timer.is_disk_probe_due = self.is_leader()
            && self.is_stuck()
            && self.is_persisted()
            && self.stuck_timer.ticks.is_multiple_of(self.election_ticks);
    }

    /// The longest pause that still counts as normal.
    pub(super) fn pause_ticks(&self) -> u64 {
        (self.election_ticks / 4).max(2)
    }

    /// Call this when the member learns of a leader. If it took no part in the election, it may be
    /// returning from a partition, and its own connection may still be broken.
    pub(super) fn record_leader(&mut self, has_voted: bool) {
        self.contact = Contact {
            has_known_leader: true,
            last_tick: self.tick,
            timely_ticks: 0,
            leaderless_ticks: 0,
            is_unconfirmed: !has_voted,
        };
        self.probe_leader();
    }

    pub(super) fn tick_contact(&mut self) {
        if self.is_in_touch() {
            self.contact.last_tick = self.tick;
            self.contact.timely_ticks = 0;
        } else if !self.is_disk_late() {
            self.contact.timely_ticks += 1;
            self.contact.leaderless_ticks += u64::from(self.node.raft.leader_id == 0);
        }

        if self.reads.round_ticks(self.tick) >= self.election_ticks {
            self.contact.is_unconfirmed = true;
        }
        self.probe_leader();
    }

    /// Sends a read index request without readers, to confirm that messages reach the leader, or to
    /// learn how far behind this member is. Heartbeats do not tell that, and a client that only writes
    /// causes no such request.
    fn probe_leader(&mut self) {
        let has_reason = self.contact.is_unconfirmed
            || self.is_disk_late()
            || self.log_lag.is_behind()
            || self.proposals.has_waiters();
        let leader = self.node.raft.leader_id;
        if has_reason && !self.is_leader() && self.has_heard(leader, self.pause_ticks()) {
            let context = Entry {
                data: self.reads.next_context().into(),
                ..Entry::default()
            };
            self.send_to_leader(MessageType::MsgReadIndex, 0, vec![context]);
        }
    }

    fn is_in_touch(&self) -> bool {
        self.node.raft.leader_id != 0
            && (self.is_leader() || !self.contact.is_unconfirmed)
            && self.is_in_contact(self.pause_ticks())
    }
}
