//! A simulated network that drops, delays and reorders messages, and can be partitioned.
//!
//! As in the real transport, no message is duplicated. Messages can be reordered, because the real
//! transport has two queues for each peer and may reconnect.

use std::collections::BTreeSet;

use rand::Rng as _;
use rand::rngs::StdRng;

use super::clock::MILLISECOND;

pub struct Network {
    /// The blocked directions, as (sender, receiver).
    blocked: BTreeSet<(u64, u64)>,
    /// Like `blocked`, but only [`Network::mend_cuts`] ends these.
    cuts: BTreeSet<(u64, u64)>,
    /// The least delay of every message. It is no fault, so healing keeps it.
    pub latency: u64,
    pub lost_per_mille: u32,
    pub max_delay: u64,
    /// One message in twenty uses this maximum delay instead of `max_delay`.
    pub max_late: u64,
}

impl Network {
    pub fn new() -> Network {
        Network {
            blocked: BTreeSet::new(),
            cuts: BTreeSet::new(),
            latency: 0,
            lost_per_mille: 0,
            max_delay: 5 * MILLISECOND,
            max_late: 5 * MILLISECOND,
        }
    }

    pub fn heal(&mut self) {
        *self = Network {
            cuts: std::mem::take(&mut self.cuts),
            latency: self.latency,
            ..Network::new()
        };
    }

    pub fn unblock(&mut self) {
        self.blocked.clear();
    }

    pub fn block(&mut self, from: u64, to: u64) {
        self.blocked.insert((from, to));
    }

    pub fn cut(&mut self, from: u64, to: u64) {
        self.cuts.insert((from, to));
    }

    pub fn mend_cuts(&mut self) {
        self.cuts.clear();
    }

    pub fn reaches(&self, from: u64, to: u64) -> bool {
        !self.blocked.contains(&(from, to)) && !self.cuts.contains(&(from, to))
    }

    /// Returns the delay of a message, or `None` if the message is lost.
    pub fn send(&self, from: u64, to: u64, rng: &mut StdRng) -> Option<u64> {
        if !self.reaches(from, to) || rng.random_ratio(self.lost_per_mille, 1000) {
            return None;
        }
        let max = if rng.random_ratio(1, 20) {
            self.max_late
        } else {
            self.max_delay
        };
        Some(self.latency + rng.random_range(200..=max))
    }
}
