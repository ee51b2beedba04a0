//! Schedules the requests of clients and watchers, and collects their responses.

use std::task::{Context, Poll, Waker};

use rand::Rng as _;

use super::Fault;
use super::clients::{Answer, InFlight, Op};
use super::clock::{MILLISECOND, SECOND};
use super::edge::Edge;
use super::sessions::next_change;
use super::world::{Event, World};

/// The timeout of an operation.
const PATIENCE: u64 = 4 * SECOND;

impl World {
    /// Polls everything that is waiting on a member.
    pub fn poll(&mut self, at: usize) {
        let mut context = Context::from_waker(Waker::noop());
        let lives = self.hosts[at].lives;
        let Some(life) = &mut self.hosts[at].life else {
            return;
        };
        life.chores
            .retain_mut(|chore| chore.as_mut().poll(&mut context).is_pending());
        if self.rng.random_ratio(1, 4) {
            life.hub.catch_up(&mut life.sweep);
        }
        let planted_header =
            (self.around.fault == Some(Fault::HeaderAhead)).then(|| life.store.revision());
        for watch in self.watches.iter_mut().filter(|watch| watch.host == at) {
            watch.receive(planted_header, &mut self.around.oracle.lock());
        }
        self.poll_holder(at);
        for number in 0..self.clients.len() {
            let client = &mut self.clients[number];
            let Some(asked) = &mut client.in_flight else {
                continue;
            };
            if asked.host != at {
                continue;
            }
            let Poll::Ready(answer) = asked.asking.as_mut().poll(&mut context) else {
                continue;
            };
            debug_assert_eq!(asked.life, lives);
            self.finish(number, answer);
        }
    }

    fn finish(&mut self, number: usize, mut answer: Answer) {
        let Some(asked) = self.clients[number].in_flight.take() else {
            return;
        };
        let text = self.is_traced().then(|| format!("{answer:?}"));
        if matches!(answer, Answer::Withdrawn) {
            self.around.oracle.lock().withdrawn(asked.op.values());
            answer = Answer::Unknown;
        }
        let is_done = matches!(answer, Answer::Done(..));
        if let Some(healed_at) = self.healed_at().filter(|_| is_done) {
            self.ending.answered.insert(number);
            let after = (self.now() - healed_at) / MILLISECOND;
            self.around.oracle.lock().counts.slowest_recovery = after;
        }
        if self.is_healed()
            && self.administrator == Some(number)
            && matches!(answer, Answer::Unknown)
        {
            // The member may have been removed, so try another.
            self.move_on(number);
        }
        {
            let mut oracle = self.around.oracle.lock();
            if let (
                Op::Get {
                    is_serializable: true,
                    revision: 0,
                    ..
                },
                Answer::Read(shown, _),
            ) = (&asked.op, &answer)
                && let Some(life) = &mut self.hosts[asked.host].life
            {
                if *shown < life.last_read {
                    oracle.fail(format!(
                        "a member went back from {} to {shown}",
                        life.last_read
                    ));
                }
                life.last_read = *shown;
            }
            self.clients[number].check(&asked, answer, &mut oracle);
        }
        if let Some(text) = text {
            self.note(|| format!("client {}: {:?} -> {text}", number + 1, asked.op));
        }
        let pause = self.rng.random_range(MILLISECOND..120 * MILLISECOND);
        self.plan(pause, Event::Client(number));
        if is_done && self.lasting.is_probe(number) && !self.is_healed() {
            self.probe_succeeded();
        }
    }

    pub fn client(&mut self, number: usize) {
        if self.clients[number].in_flight.is_some() {
            return;
        }
        let mut at = self.clients[number].host;
        if self.is_healed() {
            let Some(op) = self.last_op(number) else {
                return;
            };
            if self.administrator == Some(number) && self.hosts[at].life.is_none() {
                at = self.move_on(number);
            }
            let op = self.clients[number].login().unwrap_or(op);
            if !self.ask(number, at, op) {
                self.plan(100 * MILLISECOND, Event::Client(number));
            }
            return;
        }
        if self.lasting.is_probe(number) {
            assert!(self.ask(number, at, self.probe_op(number)));
            return;
        }
        if self.lasting.are_clients_silent {
            return;
        }
        if self.follow_up.client == Some(number) {
            return self.follow_up(number);
        }
        if self.hosts[at].life.is_none() || self.rng.random_ratio(1, 20) {
            at = self.rng.random_range(0..self.hosts.len());
            self.clients[number].host = at;
        }
        let op = self.clients[number].login().unwrap_or_else(|| {
            let oracle = self.around.oracle.lock();
            if self.administrator == Some(number) {
                Op::Change(next_change(oracle.accounts.latest(), &mut self.rng))
            } else {
                self.clients[number].next_op(&mut self.rng, &oracle, self.traffic)
            }
        });
        if !self.ask(number, at, op) {
            self.plan(100 * MILLISECOND, Event::Client(number));
        }
    }

    /// Switches a client to the next running member.
    fn move_on(&mut self, number: usize) -> usize {
        let (at, all) = (self.clients[number].host, self.hosts.len());
        let mut others = (1..=all).map(|step| (at + step) % all);
        let next = others.find(|&host| self.hosts[host].life.is_some());
        let next = next.unwrap_or(at);
        self.clients[number].host = next;
        next
    }

    /// Starts an operation. Returns false if no member can take it.
    pub fn ask(&mut self, number: usize, at: usize, op: Op) -> bool {
        let now = self.now();
        let Some(life) = &self.hosts[at].life else {
            return false;
        };
        // A renewal is forwarded to the leader, if it is reachable.
        let status = life.consensus.status();
        let mut host = at;
        if matches!(op, Op::Renew { .. }) && !status.is_leader {
            let leader = self.hosts.iter().position(|host| host.id == status.leader);
            let Some(leader) = leader else { return false };
            let is_reached = self.network.reaches(at as u64 + 1, status.leader)
                && self.network.reaches(status.leader, at as u64 + 1);
            if !is_reached {
                return false;
            }
            host = leader;
        }
        let Some(life) = &self.hosts[host].life else {
            return false;
        };
        let edge = Edge {
            consensus: life.consensus.clone(),
            store: life.store.clone(),
            leader: Some((life.consensus.clone(), life.lessor.clone())),
            clock: self.around.clock.clone(),
            fault: self.around.fault,
            authorizer: life.authorizer.clone(),
            caller: self.clients[number].session.caller(),
        };
        let life = self.hosts[host].lives;
        let (floor, states, shown_state) = {
            let mut oracle = self.around.oracle.lock();
            match &op {
                Op::Revoke { id } => {
                    oracle.leases.entry(*id).or_default().is_revoking = true;
                }
                Op::Compact { revision } => oracle.compacted = oracle.compacted.max(*revision),
                _ => {}
            }
            let accounts = &oracle.accounts;
            (oracle.shown, accounts.count(), accounts.shown)
        };
        let is_stale = matches!(
            op,
            Op::Get {
                is_serializable: true,
                ..
            }
        );
        self.note(|| format!("client {} asks member {}: {op:?}", number + 1, host + 1));
        let client = &mut self.clients[number];
        client.count += 1;
        let count = client.count;
        client.in_flight = Some(InFlight {
            asking: op.ask(edge),
            op,
            number: count,
            host,
            life,
            began: now,
            floor,
            user: client.session.name(),
            states,
            states_floor: if is_stale { 0 } else { shown_state },
        });
        self.plan(PATIENCE, Event::GiveUp(number, count));
        if !self.is_healed() && self.rng.random_ratio(1, 3) {
            // Some withdrawals race with the drive loop, and others meet an election.
            let latest = [MILLISECOND, 2 * SECOND][self.rng.random_range(0..2)];
            let after = self.rng.random_range(0..latest);
            self.plan(after, Event::Withdraw(number, count));
        }
        if self.hosts[host].paused_until > now {
            self.put_off(host, Event::Drive(host, life));
        } else {
            self.poll(host);
            self.settle_soon(host);
        }
        true
    }

    /// Sends an operation away, as a member does that cannot serve. That may fail.
    pub fn withdraw(&mut self, number: usize, asked: u64) {
        let in_flight = self.clients[number].in_flight.as_mut();
        let Some(in_flight) = in_flight.filter(|in_flight| in_flight.number == asked) else {
            return;
        };
        let at = in_flight.host;
        if self.hosts[at].paused_until > self.around.clock.now() {
            return;
        }
        let life = self.hosts[at]
            .life
            .as_ref()
            .expect("a crash ends its calls");
        let mut polled = Poll::Pending;
        // At the clock's start, no timeout has passed.
        stele::internals::send_away(&life.consensus, self.around.clock.start(), || {
            let mut context = Context::from_waker(Waker::noop());
            polled = in_flight.asking.as_mut().poll(&mut context);
        });
        if let Poll::Ready(answer) = polled {
            self.finish(number, answer);
        }
        self.settle_soon(at);
    }

    pub fn give_up(&mut self, number: usize, asked: u64) {
        let is_same = |in_flight: &InFlight| in_flight.number == asked;
        if self.clients[number].in_flight.as_ref().is_some_and(is_same) {
            if !self.is_healed() && !self.lasting.is_probe(number) {
                self.clients[number].host = self.rng.random_range(0..self.hosts.len());
            }
            let answer = match self.around.fault {
                Some(Fault::WithdrawAtDeadline) => Answer::Withdrawn,
                _ => Answer::Unknown,
            };
            self.finish(number, answer);
        } else if self.clients[number].count == asked {
            // The operation was lost in a crash, and the client's next step is not scheduled yet.
            self.plan(MILLISECOND, Event::Client(number));
        }
    }

    pub fn watch(&mut self, number: usize) {
        let mut at = self.watches[number].host;
        let is_open = self.watches[number].is_open(self.hosts[at].lives);
        if !is_open || self.rng.random_ratio(1, 40) {
            at = self.rng.random_range(0..self.hosts.len());
            if let Some(life) = &self.hosts[at].life {
                self.watches[number].open(at, self.hosts[at].lives, &life.hub);
                let next = self.watches[number].next;
                self.note(|| format!("watch {number} goes on from {next} on member {}", at + 1));
            }
        } else if let Some(life) = &self.hosts[at].life {
            let mut oracle = self.around.oracle.lock();
            self.watches[number].ask_progress(&life.store, self.around.fault, &mut oracle);
        }
        let after = self.rng.random_range(20 * MILLISECOND..300 * MILLISECOND);
        self.plan(after, Event::Watch(number));
    }
}
