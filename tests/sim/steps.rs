//! A member's reaction to each event.
//!
//! This file simulates the member's threads, its connections and its task that expires leases. Each
//! of their steps takes simulated time.

use raft::eraftpb::{Message, MessageType};
use rand::Rng as _;
use stele::internals;
use stele::internals::chores::expire_leases::counting_term;
use stele::internals::entries::EntryDecoder;
use stele::internals::machine::command::{AuthChangeKind, Body, LeaseExpiry, Origin, Publish};
use stele::internals::machine::version::Version;
use stele::internals::proto::etcdserverpb::{LeaseRevokeRequest, Member};

use super::Fault;
use super::clock::{MILLISECOND, SECOND};
use super::host::Pending;
use super::mixed::{self, is_like_etcd};
use super::world::{Event, WAKING, World, member};

impl World {
    pub fn member_event(&mut self, at: usize, event: Event) {
        let number = at + 1;
        let host = &mut self.hosts[at];
        let Some(life) = &mut host.life else { return };
        match event {
            Event::Tick(..) => {
                life.stepped.tick();
                life.log.purge().unwrap();
                life.hub.catch_up(&mut life.sweep);
                let (tick, lives) = (host.tick, host.lives);
                self.plan(tick, Event::Tick(at, lives));
            }
            Event::Synced(..) => {
                host.disk.complete();
                life.is_syncing = false;
                let known = life
                    .stepped
                    .machine()
                    .last_applied()
                    .index
                    .min(life.log.hard_state().commit);
                host.known_index = host.known_index.max(known);
                life.stepped.report_persisted();
                self.note(|| format!("member {number} has synced"));
            }
            Event::Apply(..) if host.applies_from > self.around.clock.now() => {
                self.plan(50 * MILLISECOND, event);
            }
            Event::Apply(..) if life.stepped.is_installing() && life.is_ahead_of_log() => {
                self.plan(5 * MILLISECOND, event);
            }
            Event::Apply(..) => {
                life.is_apply_planned = false;
                life.apply();
                let applied = life.stepped.machine().last_applied();
                self.mix(applied.index);
                self.note(|| format!("member {number} has applied up to {applied:?}"));
            }
            Event::Flushed(..) if life.is_ahead_of_log() => {
                if self.around.fault == Some(Fault::FlushBeforeLog) {
                    internals::open_flush_gate(&life.engine);
                }
                self.plan(5 * MILLISECOND, event);
            }
            Event::Flushed(..) => {
                if let Some(applied) = life.flushing.take() {
                    life.engine.flush().unwrap();
                    life.stepped.flushed(applied);
                    self.note(|| format!("member {number} has flushed, trims up to {applied:?}"));
                }
            }
            Event::Leave(..) => self.leave(at),
            Event::Chore(..) => self.chore(at),
            Event::Unreachable(_, _, peer) => life.inbox.unreachable(peer),
            Event::Gone(_, _, peer) => life.inbox.gone(peer),
            Event::SnapshotSent { peer, is_ok, .. } => {
                life.inbox.snapshot_sent(peer, is_ok);
                self.note(|| format!("the state of {number} has come to {peer}: {is_ok}"));
            }
            Event::Deliver(_, message) => self.deliver(at, *message),
            _ => unreachable!("not an event of a member"),
        }
    }

    /// Stops a removed member, or tries again later if the cluster still needs it.
    fn leave(&mut self, at: usize) {
        if self.is_needed(at) {
            let lives = self.hosts[at].lives;
            self.plan(200 * MILLISECOND, Event::Leave(at, lives));
            return;
        }
        self.note(|| format!("member {} leaves", at + 1));
        self.crash_host(at);
        self.hosts[at].is_gone = true;
    }

    /// Whether this removed member is still needed: only one other member remains, and that member
    /// has not applied the removal yet.
    ///
    /// Until it applies the removal, the remaining member needs the removed member's vote, as in
    /// etcd. An operator must check this before stopping one of two members.
    fn is_needed(&self, at: usize) -> bool {
        let Some(life) = &self.hosts[at].life else {
            return false;
        };
        let members = life.stepped.machine().published().members();
        let [last] = &members[..] else { return false };
        let other = &self.hosts[last.id as usize - 1];
        other.life.as_ref().is_none_or(|other| {
            let id = at as u64 + 1;
            !other.stepped.machine().published().is_removed(id)
        })
    }

    /// Plants [`Fault::SkipPermission`]: member 2 receives an empty entry in place of one
    /// permission grant.
    fn skip_permission(&mut self, at: usize, message: &mut Message) {
        // Other messages, such as read index requests, have entries that are not commands.
        let is_append = message.msg_type == MessageType::MsgAppend;
        if self.around.fault != Some(Fault::SkipPermission) || at != 1 || !is_append {
            return;
        }
        for entry in message.mut_entries().iter_mut() {
            let is_grant = || {
                let command = EntryDecoder::default().command(entry).unwrap();
                let command = command.unwrap_or_default();
                let Some(Body::AuthChange(change)) = command.body else {
                    return false;
                };
                matches!(change.change, Some(AuthChangeKind::RoleGrantPermission(_)))
            };
            if self
                .skipped
                .map_or_else(is_grant, |index| index == entry.index)
            {
                self.skipped = Some(entry.index);
                entry.data.clear();
            }
        }
    }

    fn deliver(&mut self, at: usize, mut message: Message) {
        self.skip_permission(at, &mut message);
        if self.around.fault == Some(Fault::ForwardInAnyTerm)
            && message.msg_type == MessageType::MsgPropose
        {
            message.term = 0;
        }
        if self.around.fault == Some(Fault::NoReminder) {
            mixed::strip_reminder(&mut message);
        }
        if self.around.fault == Some(Fault::NoHistoryId) {
            mixed::strip_history_id(&mut message);
        }
        if self.around.fault == Some(Fault::HideLateDisk) && mixed::reports_late_disk(&message) {
            message.reject = false;
        }
        let from = message.from;
        if is_like_etcd(self.seed, from) || is_like_etcd(self.seed, message.to) {
            if mixed::reports_late_disk(&message) {
                return;
            }
            mixed::strip(&mut message);
        }
        let Some(life) = &self.hosts[at].life else {
            return;
        };
        let is_stranger = life.stepped.machine().published().is_removed(from);
        if is_stranger {
            self.lose(at, &message);
            // Like the real transport, tell the sender that it was removed from the cluster.
            let sender = &self.hosts[from as usize - 1];
            if let Some(life) = &sender.life
                && sender.paused_until <= self.now()
            {
                life.inbox.removed();
                self.settle(from as usize - 1);
            }
            return;
        }
        let kind = message.get_msg_type();
        if !matches!(
            kind,
            MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse
        ) {
            self.note(|| format!("{from} -> {}: {}", at + 1, show(&message)));
        }
        let life = self.hosts[at].life.as_ref().expect("looked at above");
        // A full inbox drops the message.
        let _ = life.inbox.step(message);
        if kind == MessageType::MsgSnapshot {
            let is_ok = self.network.reaches(at as u64 + 1, from);
            self.report_snapshot(from, at, is_ok);
        }
    }

    /// Drops a message. The sender learns of the loss only if the message is a snapshot.
    pub fn lose(&mut self, to: usize, message: &Message) {
        if message.get_msg_type() == MessageType::MsgSnapshot {
            self.report_snapshot(message.from, to, false);
        }
    }

    /// Reports the outcome of a snapshot to its sender, after a delay.
    fn report_snapshot(&mut self, from: u64, to: usize, is_ok: bool) {
        let host = from as usize - 1;
        let life = self.hosts[host].lives;
        let after = self.rng.random_range(MILLISECOND..200 * MILLISECOND);
        let event = Event::SnapshotSent {
            host,
            life,
            peer: to as u64 + 1,
            is_ok,
        };
        self.plan(after, event);
    }

    /// Runs the drive loop at once or after a short delay. The delay lets several events queue up.
    /// After the member was paused, there is always a delay.
    pub fn settle_soon(&mut self, at: usize) {
        let is_waking = self.now() < self.hosts[at].paused_until + WAKING;
        if !is_waking && self.rng.random_ratio(2, 3) {
            return self.settle(at);
        }
        let lives = self.hosts[at].lives;
        let Some(life) = &mut self.hosts[at].life else {
            return;
        };
        if !life.is_drive_planned {
            life.is_drive_planned = true;
            let after = self.rng.random_range(10..4 * MILLISECOND);
            self.plan(after, Event::Drive(at, lives));
        }
    }

    /// Runs a member's drive loop until it is idle, and plans the resulting events.
    pub fn settle(&mut self, at: usize) {
        loop {
            let Some(life) = &mut self.hosts[at].life else {
                return;
            };
            life.is_drive_planned = false;
            life.stepped.drive();
            if life.consensus.has_failed() {
                // A real member may still send what it has queued.
                self.send(at);
                return self.check_stop(at);
            }
            self.write(at);
            self.send(at);
            self.plan_apply(at);
            self.poll(at);
            let Some(life) = &self.hosts[at].life else {
                return;
            };
            if !life.stepped.has_events() {
                break;
            }
        }
        let host = &mut self.hosts[at];
        let lives = host.lives;
        if let Some(life) = &mut host.life
            && life.stepped.is_removed()
            && !life.is_leaving
        {
            life.is_leaving = true;
            self.plan(SECOND, Event::Leave(at, lives));
        }
    }

    fn write(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        let lives = host.lives;
        let Some(life) = &mut host.life else { return };
        if life.is_syncing || !life.stepped.write_log() {
            return;
        }
        life.is_syncing = true;
        let mut max = host.max_sync.max(200);
        if self.around.fault == Some(Fault::AcknowledgeBeforeSync) {
            life.stepped.report_persisted();
            // The kernel keeps unsynced pages in memory for about a second.
            max = max.max(SECOND);
        }
        let after = self.rng.random_range(100..=max);
        self.plan(after, Event::Synced(at, lives));
    }

    fn send(&mut self, at: usize) {
        let Some(life) = &self.hosts[at].life else {
            return;
        };
        for message in life.take_messages() {
            self.check_silence(at, &message);
            let (from, to) = (message.from, message.to);
            self.around.oracle.lock().counts.messages += 1;
            let is_snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
            let Some(host) = self.hosts.iter().position(|host| host.id == to) else {
                continue;
            };
            match self.network.send(from, to, &mut self.rng) {
                Some(delay) if self.hosts[host].life.is_some() => {
                    let delay = if is_snapshot {
                        (delay * 20).min(SECOND)
                    } else if self.outlasts_its_term(&message) {
                        self.rng.random_range(SECOND / 2..3 * SECOND)
                    } else {
                        delay
                    };
                    self.plan(delay, Event::Deliver(host, Box::new(message)));
                }
                _ => {
                    self.lose(host, &message);
                    if !is_snapshot && self.rng.random_ratio(1, 4) {
                        let life = self.hosts[at].lives;
                        self.plan(MILLISECOND, Event::Unreachable(at, life, to));
                    }
                }
            }
        }
    }

    /// Some forwarded commands take so long that the leader may change meanwhile.
    fn outlasts_its_term(&mut self, message: &Message) -> bool {
        let is_troubled = !self.troubles.is_steady && self.is_troubled();
        is_troubled && message.msg_type == MessageType::MsgPropose && self.rng.random_ratio(1, 50)
    }

    fn plan_apply(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        let lives = host.lives;
        let max_apply = host.max_apply;
        let Some(life) = &mut host.life else { return };
        if life.stepped.has_apply_work() && !life.is_apply_planned {
            life.is_apply_planned = true;
            let after = self.rng.random_range(10..=max_apply);
            self.plan(after, Event::Apply(at, lives));
        }
        let Some(life) = &mut self.hosts[at].life else {
            return;
        };
        if life.flushing.is_none()
            && let Some(applied) = life.stepped.flush_request()
        {
            life.flushing = Some(applied);
            let after = self.rng.random_range(MILLISECOND..60 * MILLISECOND);
            self.plan(after, Event::Flushed(at, lives));
        }
    }

    /// Publishes the member like `node`, and expires leases like `chores::expire_leases`.
    fn chore(&mut self, at: usize) {
        let now = self.now();
        let host = &mut self.hosts[at];
        let lives = host.lives;
        let Some(life) = &mut host.life else { return };
        if life.chores_until <= now {
            life.chores.clear();
        }
        let published = life.stepped.machine().published();
        let has_started = |it: &Member| it.id == host.id && !it.client_ur_ls.is_empty();
        if !published.members().iter().any(has_started) {
            // Some rules for roles depend on whether all members run stele.
            let has_version = self.traffic.has_accounts && !is_like_etcd(self.seed, host.id);
            let publish = Publish {
                member: Some(Member {
                    client_ur_ls: vec![format!("http://member-{}:2379", host.id)],
                    ..member(host.id)
                }),
                version: has_version.then_some(Version::OWN),
            };
            let consensus = life.consensus.clone();
            life.chores.push(Box::pin(async move {
                // After a failure, the next chore tries again.
                if consensus.read_barrier().await.is_ok() {
                    let _ = consensus.propose(Origin::Member, publish).await;
                }
            }));
        }
        let term = counting_term(&life.consensus, &life.lessor, self.around.clock.instant());
        if let Some(term) = term.filter(|_| life.chores.is_empty()) {
            let expired = life.lessor.expired(self.around.clock.instant(), 500);
            for id in expired {
                let consensus = life.consensus.clone();
                let fault = self.around.fault;
                let chore: Pending = Box::pin(async move {
                    if fault == Some(Fault::ExpireInAnyTerm) {
                        let _ = consensus.propose_first(LeaseRevokeRequest { id }).await;
                    } else {
                        let _ = consensus.propose_first(LeaseExpiry { id, term }).await;
                    }
                });
                life.chores.push(chore);
                life.chores_until = now + 7 * SECOND;
            }
        }
        self.plan(500 * MILLISECOND, Event::Chore(at, lives));
        self.poll(at);
    }
}

fn show(message: &Message) -> String {
    format!(
        "{:?} term {} index {} log term {} commit {} entries {}{}",
        message.get_msg_type(),
        message.term,
        message.index,
        message.log_term,
        message.commit,
        message.entries.len(),
        if message.reject { " rejected" } else { "" }
    )
}
