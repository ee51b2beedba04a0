//! Messages of peers that raft would drop only because of their timing. `step` decides which
//! messages wait here, and offers them to raft again in each round.

use raft::eraftpb::Message;

/// A few full batches per peer.
const MAX_MESSAGES: usize = 256;
const MAX_BYTES: usize = 16 << 20;

/// Invariants: `messages` is in the order of arrival, `bytes` is the size of their entries, and
/// both are within their limits.
#[derive(Default)]
pub(super) struct HeldMessages {
    messages: Vec<Arrival>,
    bytes: usize,
}

/// A message, and the tick at which it arrived.
pub(super) struct Arrival {
    pub(super) tick: u64,
    pub(super) message: Message,
}

impl HeldMessages {
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Keeps a message, or drops it if there is no room.
    pub(super) fn hold(&mut self, arrival: Arrival) {
        let entries = arrival.message.entries.iter();
        let bytes: usize = entries.map(|entry| entry.data.len()).sum();
        if self.messages.len() < MAX_MESSAGES && self.bytes + bytes <= MAX_BYTES {
            self.bytes += bytes;
            self.messages.push(arrival);
        }
    }

    /// Takes all messages. Drops those that were held for more than two election timeouts: by then
    /// the caller has given up, or the sender knows of a newer leader.
    pub(super) fn release(&mut self, tick: u64, election_ticks: u64) -> Vec<Arrival> {
        let mut messages = std::mem::take(self).messages;
        messages.retain(|arrival| tick <= arrival.tick + 2 * election_ticks);
        messages
    }
}
