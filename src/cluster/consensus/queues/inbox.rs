//! The drive loop's inbox: its events, and the handle that the transport delivers through.
//!
//! The drive loop feeds raft with ticks, messages and proposals. Delivering to it never blocks. A
//! message that does not fit is dropped, and raft retries.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use flume::{Receiver, Sender, TrySendError};
use raft::eraftpb::Message;
use thiserror::Error;
use tokio::sync::oneshot;

use crate::state::machine::Conf;

/// Limit on queued messages from peers. After a pause of the network, a whole window of tiny appends
/// can arrive at once.
pub(in crate::cluster::consensus) const MAX_MESSAGES: usize = 1 << 17;

/// Limit on the total size of the entries in queued messages: a few dozen full appends. A longer
/// queue would not help a drive loop that is this far behind.
const MAX_MESSAGE_BYTES: usize = 64 << 20;

/// The length at which [`offer`] refuses an event: the peers' messages plus some local events. An
/// event that must not be lost is sent without this check, and the work in flight limits their number.
pub(in crate::cluster::consensus) const CAPACITY: usize = MAX_MESSAGES + 256;

/// Everything that the drive loop reacts to, besides the clock.
pub(in crate::cluster) enum DriveEvent {
    /// Proposals or linearizable reads are waiting in their queues.
    Waiting,
    Persisted(Persisted),
    /// The state machine has accepted or refused a membership change.
    ConfApplied {
        index: u64,
        conf: Conf,
    },
    /// The members or their URLs have changed.
    MembersChanged,
    /// A received snapshot has durably replaced the store.
    SnapshotInstalled,
    /// The store is durable up to this index, so the log may be trimmed.
    Flushed {
        applied: u64,
        /// Dropped once the log has been trimmed.
        pending: oneshot::Sender<()>,
    },
    /// Like `Flushed`, on a full disk.
    TrimForSpace {
        applied: u64,
    },
    TransferLeadership(u64),
    /// Transfers the leadership, if this member has it, to the best successor.
    StepAside,
    AskMatched {
        member_id: u64,
        reply: oneshot::Sender<Option<u64>>,
    },
    AskSuccessors(oneshot::Sender<Vec<u64>>),
    Received(Received),
    /// The last message to this peer was not sent.
    Unreachable(u64),
    /// This peer's process seems to have ended.
    Gone(u64),
    /// A snapshot transfer to a peer has succeeded or failed.
    SnapshotSent {
        id: u64,
        ok: bool,
    },
    /// A peer belongs to another cluster.
    OtherCluster,
    /// A peer says that this member has been removed.
    Removed,
    /// Tells the drive loop to finish the work in flight and exit.
    Stop,
}

/// A log write is durable, and so are all earlier ones.
pub(in crate::cluster) struct Persisted {
    pub(in crate::cluster::consensus) number: u64,
    pub(in crate::cluster::consensus) took: Duration,
    /// The messages that could not be sent until the write was durable.
    pub(in crate::cluster::consensus) messages: Vec<Message>,
}

/// The receiving end of a [`PeerInbox`], for [`start`](crate::cluster::consensus::start).
pub struct Events {
    pub(in crate::cluster::consensus) sender: Sender<DriveEvent>,
    pub(in crate::cluster::consensus) receiver: Receiver<DriveEvent>,
}

#[cfg(test)]
impl Events {
    /// Takes the oldest event, in the drive loop's place.
    pub(in crate::cluster) fn next(&self) -> Option<DriveEvent> {
        self.receiver.try_recv().ok()
    }
}

/// Creates the drive loop's inbox.
pub fn inbox() -> (PeerInbox, Events) {
    let (sender, receiver) = flume::unbounded();
    (PeerInbox::new(sender.clone()), Events { sender, receiver })
}

/// Queues an event unless the inbox is full. Each thread that offers at the same moment may add one more.
pub(in crate::cluster::consensus) fn offer(
    inbox: &Sender<DriveEvent>,
    event: DriveEvent,
) -> Result<(), TrySendError<()>> {
    if inbox.len() >= CAPACITY {
        return Err(TrySendError::Full(()));
    }
    inbox
        .send(event)
        .map_err(|_| TrySendError::Disconnected(()))
}

/// The message was dropped: the inbox is full, or the loop has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("raft's queue of peer messages is full")]
pub struct Full;

/// Accepts messages from peers. It is created before [`start`](crate::cluster::consensus::start) is
/// called, because the transport needs it.
#[derive(Clone)]
pub struct PeerInbox {
    events: Sender<DriveEvent>,
    usage: Arc<InboxUsage>,
}

/// The number and size of the queued messages.
#[derive(Default)]
struct InboxUsage {
    messages: AtomicUsize,
    bytes: AtomicUsize,
}

impl InboxUsage {
    /// Adds a message to the usage. Returns false, and adds nothing, if a limit would be exceeded.
    fn reserve(&self, bytes: usize) -> bool {
        let messages = self.messages.fetch_add(1, Ordering::Relaxed);
        let before = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        // A message that exceeds the byte limit by itself is accepted if no other data is queued.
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

/// A message from a peer. It counts against the inbox's limits until it is dropped or taken.
pub(in crate::cluster) struct Received {
    message: Message,
    bytes: usize,
    usage: Arc<InboxUsage>,
}

impl Received {
    pub(in crate::cluster) fn take(mut self) -> Message {
        std::mem::take(&mut self.message)
    }
}

impl Drop for Received {
    fn drop(&mut self) {
        self.usage.release(self.bytes);
    }
}

impl PeerInbox {
    pub(in crate::cluster::consensus) fn new(events: Sender<DriveEvent>) -> PeerInbox {
        PeerInbox {
            events,
            usage: Arc::default(),
        }
    }

    /// Queues a message from a peer.
    pub fn step(&self, message: Message) -> Result<(), Full> {
        let bytes = message.entries.iter().map(|entry| entry.data.len()).sum();
        if !self.usage.reserve(bytes) {
            return Err(Full);
        }
        let received = Received {
            message,
            bytes,
            usage: self.usage.clone(),
        };
        self.send(DriveEvent::Received(received))
    }

    /// Reports that the last message to this peer could not be sent.
    pub fn unreachable(&self, id: u64) {
        // Losing this report is harmless: raft notices the missing message at the next heartbeat.
        let _ = self.send(DriveEvent::Unreachable(id));
    }

    /// Reports that a peer's connections have closed and that its port refuses new ones.
    pub fn gone(&self, id: u64) {
        // Losing this report is harmless: the election then waits for its timeout.
        let _ = self.send(DriveEvent::Gone(id));
    }

    /// Reports whether a snapshot has reached a peer. After a `MsgSnapshot`, raft sends
    /// that peer no entries until this is called.
    pub fn snapshot_sent(&self, id: u64, ok: bool) {
        // Bypassing the capacity is safe, because there is only one report per snapshot. Sending
        // fails only when the loop has ended.
        let _ = self.events.send(DriveEvent::SnapshotSent { id, ok });
    }

    /// Reports that a member of another cluster runs at a peer's URL.
    pub(crate) fn other_cluster(&self) {
        // Losing this report is harmless: the next attempt to connect repeats it.
        let _ = self.send(DriveEvent::OtherCluster);
    }

    /// Reports that, according to a peer, this member has been removed.
    pub fn removed(&self) {
        // Losing this event is harmless: the peer reports the removal again after our next message.
        let _ = self.send(DriveEvent::Removed);
    }

    fn send(&self, event: DriveEvent) -> Result<(), Full> {
        offer(&self.events, event).map_err(|_| Full)
    }
}
