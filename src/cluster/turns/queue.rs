//! The queue of the clients that are losing one key. It has no clock: callers pass the time.
//!
//! A client joins when its swap loses, and leaves when a swap of its own wins. The first client has
//! the *turn*, and later swaps of others wait for it. Its first swap in the turn is usually stale,
//! because it has waited, or because a rival's swap was already under way. So the turn's time starts
//! again at that loss, which tells the client the current revision. Further losses change nothing.
//!
//! A turn also ends when its time is over. The client then *rests*: it cannot join for the length of
//! one turn, and for twice as long after each further expired turn, until it wins. So a hiccup costs
//! a client little, and a client that never wins costs the others little.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::formats::entries::ClientTag;

/// A swap waits for this many turns at most. Turns that end with a win take only a few round trips,
/// so this covers a long queue of healthy clients.
pub(super) const MAX_WAIT_TURNS: u32 = 3;

/// The longest rest, in turns. A client that never wins then has the key for 3 % of the time.
pub(super) const MAX_REST_TURNS: u32 = 32;

/// Limit on the clients in the queue, and on the remembered rests. The last client of a longer queue
/// would not get its turn within [`MAX_WAIT_TURNS`].
pub(super) const MAX_CLIENTS: usize = 32;

pub(super) struct Queue {
    turn: Duration,
    /// In the order of their numbers. No client appears twice.
    losers: VecDeque<Loser>,
    /// When the turn of the first loser expires.
    turn_ends: Instant,
    next_number: u64,
    /// The last rest of each client that has not won since, oldest first.
    rests: VecDeque<Rest>,
}

struct Loser {
    client: ClientTag,
    number: u64,
    has_lost_in_turn: bool,
}

struct Rest {
    client: ClientTag,
    turns: u32,
    ends: Instant,
}

/// A swap waits for the clients with a lower number, but not beyond the deadline.
#[derive(Clone, Copy)]
pub(super) struct Place {
    number: u64,
    deadline: Instant,
}

impl Queue {
    pub(super) fn new(turn: Duration, now: Instant) -> Queue {
        Queue {
            turn,
            losers: VecDeque::new(),
            turn_ends: now,
            next_number: 0,
            rests: VecDeque::new(),
        }
    }

    /// Ends the turns whose time is over, and returns their number. Call this before any other
    /// method that takes the same time.
    pub(super) fn advance(&mut self, now: Instant) -> u64 {
        let mut expired = 0;
        while self.turn_ends <= now
            && let Some(loser) = self.losers.pop_front()
        {
            self.begin_rest(loser.client);
            self.turn_ends += self.turn;
            expired += 1;
        }

        let memory = MAX_REST_TURNS * self.turn;
        self.rests.retain(|rest| now < rest.ends + memory);
        expired
    }

    pub(super) fn lost(&mut self, client: ClientTag, now: Instant) {
        if let Some(first) = self.losers.front_mut()
            && first.client == client
            && !first.has_lost_in_turn
        {
            first.has_lost_in_turn = true;
            self.turn_ends = now + self.turn;
        }

        let is_resting = self.rest_of(client).is_some_and(|rest| now < rest.ends);
        let is_queued = self.number_of(client).is_some();
        if is_resting || is_queued || self.losers.len() == MAX_CLIENTS {
            return;
        }

        if self.losers.is_empty() {
            self.turn_ends = now + self.turn;
        }
        self.losers.push_back(Loser {
            client,
            number: self.next_number,
            has_lost_in_turn: false,
        });
        self.next_number += 1;
    }

    pub(super) fn won(&mut self, client: ClientTag, now: Instant) {
        if self.first() == Some(client) {
            self.turn_ends = now + self.turn;
        }
        self.losers.retain(|loser| loser.client != client);
        self.rests.retain(|rest| rest.client != client);
    }

    /// The place of a swap that arrives now. If its client is not in the queue, the swap does not
    /// wait for those who join later. Otherwise two busy clients could keep it out.
    pub(super) fn place(&self, client: ClientTag, now: Instant) -> Place {
        Place {
            number: self.number_of(client).unwrap_or(self.next_number),
            deadline: now + MAX_WAIT_TURNS * self.turn,
        }
    }

    /// Until when the swap at `place` waits, unless the turn passes before. `None` if it may go.
    pub(super) fn wait_until(&self, place: Place, now: Instant) -> Option<Instant> {
        let first = self.losers.front()?;
        if first.number >= place.number || now >= place.deadline {
            return None;
        }
        Some(self.turn_ends.min(place.deadline))
    }

    /// The client that has the turn.
    pub(super) fn first(&self) -> Option<ClientTag> {
        self.losers.front().map(|loser| loser.client)
    }

    /// Whether a new queue would behave alike.
    pub(super) fn is_idle(&self) -> bool {
        self.losers.is_empty() && self.rests.is_empty()
    }

    /// Begins the rest of the client whose turn has expired.
    fn begin_rest(&mut self, client: ClientTag) {
        let turns = match self.rest_of(client) {
            Some(last) => MAX_REST_TURNS.min(2 * last.turns),
            None => 1,
        };
        self.rests.retain(|rest| rest.client != client);
        if self.rests.len() == MAX_CLIENTS {
            self.rests.pop_front();
        }
        self.rests.push_back(Rest {
            client,
            turns,
            ends: self.turn_ends + turns * self.turn,
        });
    }

    fn number_of(&self, client: ClientTag) -> Option<u64> {
        let loser = self.losers.iter().find(|loser| loser.client == client)?;
        Some(loser.number)
    }

    fn rest_of(&self, client: ClientTag) -> Option<&Rest> {
        self.rests.iter().find(|rest| rest.client == client)
    }

    #[cfg(test)]
    pub(super) fn sizes(&self) -> [usize; 2] {
        [self.losers.len(), self.rests.len()]
    }
}
