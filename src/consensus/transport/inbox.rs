//! Where messages of the other members come in, for whatever receives them.
//!
//! It never blocks; a message that does not fit is lost, which raft makes up for.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use raft::eraftpb::Message;
use thiserror::Error;

use crate::consensus::threads::drive::DriveEvent;
use crate::consensus::threads::queue::{Sender, TrySendError};

/// Messages of peers that wait for the drive loop. Raft keeps some tens
/// under way to one member; heartbeats and answers come on top.
pub(in crate::consensus) const MAX_MESSAGES: usize = 4096;

/// And the bytes of their entries: a few dozen full appends. A drive loop that
/// has not come round to them is behind, more would not help it.
const MAX_MESSAGE_BYTES: usize = 64 << 20;

/// The message was not taken: too many wait already, or the loop has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("too many messages of peers wait")]
pub struct Full;

/// Where messages of peers come in. Made before [`start`](crate::consensus::start),
/// so that the transport may hold it.
#[derive(Clone)]
pub struct PeerInbox {
    events: Sender<DriveEvent>,
    room: Arc<InboxRoom>,
}

/// What has been sent and not been taken yet.
#[derive(Default)]
struct InboxRoom {
    messages: AtomicUsize,
    bytes: AtomicUsize,
}

impl InboxRoom {
    /// Makes room for one message of that size, if there is some.
    fn reserve(&self, bytes: usize) -> bool {
        let messages = self.messages.fetch_add(1, Ordering::Relaxed);
        let before = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        // A message that is larger than the limit gets through alone.
        let has_room =
            messages < MAX_MESSAGES && (before == 0 || before + bytes <= MAX_MESSAGE_BYTES);
        if !has_room {
            self.release(bytes);
        }
        has_room
    }

    fn release(&self, bytes: usize) {
        self.messages.fetch_sub(1, Ordering::Relaxed);
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// A message of a peer, and the room it takes until it is dropped or taken.
pub(in crate::consensus) struct Received {
    message: Message,
    bytes: usize,
    room: Arc<InboxRoom>,
}

impl Received {
    pub(in crate::consensus) fn take(mut self) -> Message {
        std::mem::take(&mut self.message)
    }
}

impl Drop for Received {
    fn drop(&mut self) {
        self.room.release(self.bytes);
    }
}

impl PeerInbox {
    pub(in crate::consensus) fn new(events: Sender<DriveEvent>) -> PeerInbox {
        PeerInbox {
            events,
            room: Arc::default(),
        }
    }

    /// Hands over a message of a peer.
    ///
    /// # Errors
    /// When it has been dropped, which raft survives.
    pub fn step(&self, message: Message) -> Result<(), Full> {
        let bytes = message.entries.iter().map(|entry| entry.data.len()).sum();
        if !self.room.reserve(bytes) {
            return Err(Full);
        }
        let received = Received {
            message,
            bytes,
            room: self.room.clone(),
        };
        self.send(DriveEvent::Received(received))
    }

    /// The last message to this peer could not be sent.
    pub fn unreachable(&self, id: u64) {
        // Raft finds out anyway, a heartbeat later.
        let _ = self.send(DriveEvent::Unreachable(id));
    }

    /// A snapshot has reached this peer and is in place there, or has failed.
    /// Each `MsgSnapshot` must be answered by this, or raft sends that peer
    /// nothing more.
    pub fn snapshot_sent(&self, id: u64, ok: bool) {
        // There is one report per snapshot. It fails only when the loop has ended.
        let _ = self.events.force_send(DriveEvent::SnapshotSent { id, ok });
    }

    /// The others say that this member has been removed.
    pub fn removed(&self) {
        // Said again with the next message.
        let _ = self.send(DriveEvent::Removed);
    }

    fn send(&self, event: DriveEvent) -> Result<(), Full> {
        self.events.try_send(event).map_err(|error| match error {
            TrySendError::Full(_) | TrySendError::Disconnected(_) => Full,
        })
    }
}
