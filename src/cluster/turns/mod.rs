//! Lets clients take turns on a contested key (`--stele-take-turns`).
//!
//! The client nearest to the leader wins nearly every race, because it learns the new revision first.
//! The rule against that: *a swap of a contested key waits while another client has been losing that
//! key for longer.*
//!
//! ```text
//!  a swap ──> waits for its place ──> is proposed with its client's tag ──> is applied everywhere
//!                    ^                                                              │
//!                    └───────────── this member's queue of the key <── won or lost ─┘
//! ```
//!
//! Every member applies every swap, so all keep the same queues without a message. They differ for
//! a moment, or after a restart or a snapshot, and that is harmless: a queue only delays proposals, and has no
//! effect on what the machine does. [`swap`] says what a swap is, and [`queue`] has the rules.

mod queue;
mod swap;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::formats::entries::ClientTag;
use crate::formats::wal::Entry;
use crate::metrics;
use crate::proto::etcdserverpb::TxnRequest;
use crate::state::machine::command::{Body, Command, Reply};
use queue::{Place, Queue};
use swap::swapped_key;

/// Limit on the keys that have a queue. A full queue takes under 2 KiB, so all take under 8 MiB.
/// Swaps of further keys do not wait.
const MAX_KEYS: usize = 4096;

pub struct Turns {
    prefixes: Vec<String>,
    /// The time that a turn gives its client.
    turn: Duration,
    /// The tag of this member's host.
    own_host: ClientTag,
    /// Keys are kept as hashes, because a key may have a megabyte. Clients cannot predict them.
    hasher: RandomState,
    table: Mutex<QueueTable>,
}

struct QueueTable {
    /// By the hash of the key. Each channel notifies the waiting swaps when the turn passes.
    queues: HashMap<u64, watch::Sender<Queue>>,
    /// When the idle queues may be dropped again.
    next_cleanup: Instant,
}

/// A swap that is about to be proposed.
pub(crate) struct Swap {
    pub(crate) client: ClientTag,
    /// Set if another client comes first.
    pub(crate) wait: Option<Wait>,
}

/// A swap's wait for its turn.
pub(crate) struct Wait {
    queue: watch::Sender<Queue>,
    place: Place,
}

/// Counts a wait when it is dropped, so also if the call ends.
struct WaitTimer {
    began: Instant,
}

impl Turns {
    pub(crate) fn new(prefixes: Vec<String>, turn: Duration, own_host: ClientTag) -> Turns {
        Turns {
            prefixes,
            turn,
            own_host,
            hasher: RandomState::new(),
            table: Mutex::new(QueueTable {
                queues: HashMap::new(),
                next_cleanup: Instant::now(),
            }),
        }
    }

    /// Returns `None` unless `txn` swaps a key with one of the prefixes. `address` is the client's,
    /// and `None` on a Unix socket.
    pub(crate) fn arrived(&self, txn: &TxnRequest, address: Option<IpAddr>) -> Option<Swap> {
        let key = self.key_of(txn)?;
        let client = self.client_at(address);
        let wait = self
            .queue_of(key)
            .and_then(|queue| Wait::begin(queue, client));
        Some(Swap { client, wait })
    }

    /// Call this for each command that the machine has accepted.
    pub(crate) fn applied(&self, entry: &Entry, command: &Command, reply: &Reply) {
        if let Some(Body::Txn(txn)) = &command.body
            && let Reply::Txn(reply) = reply
        {
            self.record(entry, txn, reply.succeeded);
        }
    }

    /// A transaction without a tag comes from a member that does not take turns on its key.
    fn record(&self, entry: &Entry, txn: &TxnRequest, has_succeeded: bool) {
        let Some(client) = ClientTag::of_entry(entry) else {
            return;
        };
        let Some(key) = self.key_of(txn) else {
            return;
        };

        if has_succeeded {
            if let Some(queue) = self.queue_of(key) {
                update(&queue, |queue, now| queue.won(client, now));
            }
        } else if let Some(queue) = self.queue_of(key).or_else(|| self.add_queue(key)) {
            update(&queue, |queue, now| queue.lost(client, now));
        }
    }

    fn key_of(&self, txn: &TxnRequest) -> Option<u64> {
        let key = swapped_key(txn, &self.prefixes)?;
        Some(self.hasher.hash_one(key))
    }

    /// Every host has the address 127.0.0.1, so it cannot tell the members' local clients apart. A
    /// client with another loopback address has chosen that address, and keeps it.
    fn client_at(&self, address: Option<IpAddr>) -> ClientTag {
        match address.map(|address| address.to_canonical()) {
            None | Some(IpAddr::V4(Ipv4Addr::LOCALHOST) | IpAddr::V6(Ipv6Addr::LOCALHOST)) => {
                self.own_host
            }
            Some(address) => ClientTag::of_address(address),
        }
    }

    fn queue_of(&self, key: u64) -> Option<watch::Sender<Queue>> {
        self.table.lock().queues.get(&key).cloned()
    }

    /// Returns `None` if too many keys have a queue.
    fn add_queue(&self, key: u64) -> Option<watch::Sender<Queue>> {
        let now = Instant::now();
        let mut table = self.table.lock();
        if now >= table.next_cleanup {
            table.next_cleanup = now + self.turn;
            let queues = &mut table.queues;
            queues.retain(|_, queue| !update(queue, |queue, _| queue.is_idle()));
        }
        if table.queues.len() == MAX_KEYS {
            return None;
        }

        let queue = watch::Sender::new(Queue::new(self.turn, now));
        table.queues.insert(key, queue.clone());
        Some(queue)
    }
}

impl Wait {
    /// Returns `None` if no other client comes first.
    fn begin(queue: watch::Sender<Queue>, client: ClientTag) -> Option<Wait> {
        let place = update(&queue, |queue, now| {
            let place = queue.place(client, now);
            queue.wait_until(place, now)?;
            Some(place)
        })?;
        Some(Wait { queue, place })
    }

    /// Resolves when the swap may be proposed.
    pub(crate) async fn finish(self) {
        let _timer = WaitTimer {
            began: Instant::now(),
        };
        let mut passes = self.queue.subscribe();
        while let Some(end) = update(&self.queue, |queue, now| queue.wait_until(self.place, now)) {
            tokio::select! {
                // `self` owns a sender, so `changed` cannot fail.
                _ = passes.changed() => {}
                () = tokio::time::sleep_until(end.into()) => {}
            }
        }
    }
}

impl Drop for WaitTimer {
    fn drop(&mut self) {
        metrics::STELE_TURN_WAITS_TOTAL.inc();
        metrics::STELE_TURN_WAIT_SECONDS_TOTAL.inc_by(self.began.elapsed().as_secs_f64());
    }
}

/// Brings a queue up to date, and runs `step` on it. Wakes the waiting swaps if the turn has passed.
fn update<T>(queue: &watch::Sender<Queue>, step: impl FnOnce(&mut Queue, Instant) -> T) -> T {
    let mut result = None;
    queue.send_if_modified(|queue| {
        let now = Instant::now();
        let first = queue.first();
        metrics::STELE_TURNS_EXPIRED_TOTAL.inc_by(queue.advance(now));
        result = Some(step(queue, now));
        queue.first() != first
    });
    result.expect("the closure has run")
}
