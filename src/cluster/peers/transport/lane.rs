//! Queues of outgoing messages for one peer, bounded in bytes.
//!
//! Each peer has two *lanes*. The fast lane carries time-critical messages: heartbeats, votes,
//! responses and reads. The bulk lane carries appends and proposals, which may be megabytes. Each
//! lane keeps its order, so `MsgTimeoutNow` uses the bulk lane to arrive after the appends that the
//! transferee needs. A full lane drops new messages and tells the sender; raft tolerates the loss.
//!
//! **When raft goes back and sends entries again, the lane drops its earlier appends.** They would
//! only be copies. On a slow link, copies could keep the lane full, and each loss would cause more.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use futures_util::{Stream, StreamExt as _, stream};
use parking_lot::Mutex;
use prost::Message as _;
use raft::eraftpb::{Message, MessageType};
use tokio::sync::{Notify, mpsc, oneshot};
use tonic::Status;

use super::wire::to_wire;
use crate::cluster::consensus::MAX_WAITING_BYTES;
use crate::proto::peer::{RaftFrame, RaftMessage};

/// Messages are added to a frame until it reaches this size.
const FRAME_BYTES: usize = 1 << 20;

/// A message larger than this is split into pieces, one per frame.
const WHOLE_BYTES: usize = 2 << 20;

/// The largest frame that a receiver accepts. It allows for an almost full frame, one more unsplit
/// message, and encoding overhead.
pub(super) const MAX_FRAME_BYTES: usize = FRAME_BYTES + WHOLE_BYTES + (1 << 20);

/// Limit on a reassembled message. An entry must fit in one message, so this is also the largest
/// usable `--max-request-bytes`. etcd has the same limit.
pub(super) const MAX_MESSAGE_BYTES: usize = 512 << 20;

/// Approximate size of a message without its entries, and of an entry without its data.
const MESSAGE_OVERHEAD: usize = 256;
const ENTRY_OVERHEAD: usize = 64;

pub(super) struct LaneSender {
    messages: mpsc::Sender<Queued>,
    counts: Arc<Counts>,
    /// Signals that [`Counts::unacknowledged_index`] has become 0.
    acknowledged: Notify,
}

pub(super) struct LaneReceiver {
    messages: mpsc::Receiver<Queued>,
    counts: Arc<Counts>,
}

#[derive(Default)]
struct Counts {
    bytes: AtomicUsize,
    /// How often raft has gone back.
    rewinds: AtomicU64,
    /// The last entry of the latest append, or 0 if the peer has acknowledged it or is lost.
    unacknowledged_index: AtomicU64,
}

struct Queued {
    message: Message,
    /// The count of rewinds when it was queued.
    rewinds: u64,
}

pub(super) fn lane() -> (LaneSender, LaneReceiver) {
    let (sender, receiver) = mpsc::channel(MAX_WAITING_BYTES / MESSAGE_OVERHEAD);
    let counts = Arc::new(Counts::default());
    let sender = LaneSender {
        messages: sender,
        counts: counts.clone(),
        acknowledged: Notify::new(),
    };
    let receiver = LaneReceiver {
        messages: receiver,
        counts,
    };
    (sender, receiver)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LaneKind {
    Fast,
    Bulk,
}

impl LaneKind {
    pub(super) fn of(message: &Message) -> LaneKind {
        match message.msg_type {
            MessageType::MsgAppend | MessageType::MsgPropose | MessageType::MsgTimeoutNow => {
                LaneKind::Bulk
            }
            _ => LaneKind::Fast,
        }
    }
}

fn weight(message: &Message) -> usize {
    let entries = message.entries.iter();
    let entries = entries.map(|entry| entry.data.len() + entry.context.len() + ENTRY_OVERHEAD);
    entries.sum::<usize>() + message.context.len() + MESSAGE_OVERHEAD
}

impl LaneSender {
    /// Queues a message. Returns false if the lane is full.
    pub(super) fn push(&self, message: Message) -> bool {
        self.note_rewind(&message);
        let rewinds = self.counts.rewinds.load(Ordering::Relaxed);

        let weight = weight(&message);
        let before = self.counts.bytes.fetch_add(weight, Ordering::Relaxed);
        // An empty lane accepts even a message that exceeds the limit.
        let has_room = before == 0 || before + weight <= MAX_WAITING_BYTES;
        if has_room && self.messages.try_send(Queued { message, rewinds }).is_ok() {
            return true;
        }
        self.counts.bytes.fetch_sub(weight, Ordering::Relaxed);
        false
    }

    /// An append without entries replaces nothing.
    fn note_rewind(&self, message: &Message) {
        if message.msg_type != MessageType::MsgAppend || message.entries.is_empty() {
            return;
        }

        let last_index = message.index + message.entries.len() as u64;
        let unacknowledged = &self.counts.unacknowledged_index;
        if message.index < unacknowledged.swap(last_index, Ordering::Relaxed) {
            self.counts.rewinds.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Records that the peer has all entries up to `index`.
    pub(super) fn acknowledge(&self, index: u64) {
        let unacknowledged = &self.counts.unacknowledged_index;
        let clear = |last_index| (last_index <= index).then_some(0);
        let cleared = unacknowledged.fetch_update(Ordering::Relaxed, Ordering::Relaxed, clear);
        if cleared.is_ok() {
            self.acknowledged.notify_one();
        }
    }

    /// Resolves at a moment when no entry is on its way to the peer. Only one task may wait.
    pub(super) async fn all_acknowledged(&self) {
        while self.counts.unacknowledged_index.load(Ordering::Relaxed) != 0 {
            self.acknowledged.notified().await;
        }
    }
}

impl LaneReceiver {
    /// Waits for messages and takes about one frame's worth. Only the last message can be larger
    /// than a frame. Returns `None` once the lane is closed. Cancel safe.
    pub(super) async fn next_messages(&mut self) -> Option<Vec<RaftMessage>> {
        poll_fn(|cx| self.poll_messages(cx)).await
    }

    fn poll_messages(&mut self, cx: &mut Context<'_>) -> Poll<Option<Vec<RaftMessage>>> {
        let (mut messages, mut bytes) = (Vec::new(), 0);
        while bytes < FRAME_BYTES {
            let next = if messages.is_empty() {
                ready!(self.messages.poll_recv(cx))
            } else {
                self.messages.try_recv().ok()
            };
            let Some(Queued { message, rewinds }) = next else {
                break;
            };

            let weight = weight(&message);
            self.counts.bytes.fetch_sub(weight, Ordering::Relaxed);
            let is_replaced = message.msg_type == MessageType::MsgAppend
                && rewinds < self.counts.rewinds.load(Ordering::Relaxed);
            if !is_replaced {
                messages.push(to_wire(message));
                bytes += weight;
            }
        }
        Poll::Ready((!messages.is_empty()).then_some(messages))
    }

    /// Like [`LaneReceiver::next_messages`], but returns frames.
    pub(super) async fn next(&mut self) -> Option<Vec<RaftFrame>> {
        self.next_messages().await.map(into_frames)
    }

    /// Lets another task read the lane's frames. When the loan is dropped, the stream ends after
    /// the last piece of its current message.
    pub(super) fn lend(&mut self) -> (LaneLoan<'_>, impl Stream<Item = RaftFrame> + use<>) {
        let (_, closed) = lane();
        let lent = Arc::new(Mutex::new(std::mem::replace(self, closed)));
        let (end, ended) = oneshot::channel();
        let loan = LaneLoan {
            owner: self,
            lent: lent.clone(),
            _end: end,
        };
        let messages = stream::poll_fn(move |cx| lent.lock().poll_messages(cx));
        let messages = messages.take_until(ended);
        let frames = messages.flat_map(|messages| stream::iter(into_frames(messages)));
        (loan, frames)
    }

    /// Drops all queued messages.
    pub(super) fn clear(&mut self) {
        self.counts.unacknowledged_index.store(0, Ordering::Relaxed);
        while let Ok(queued) = self.messages.try_recv() {
            let weight = weight(&queued.message);
            self.counts.bytes.fetch_sub(weight, Ordering::Relaxed);
        }
    }
}

/// Takes a lane back when it is dropped, even if a stalled connection no longer polls the stream.
pub(super) struct LaneLoan<'a> {
    owner: &'a mut LaneReceiver,
    lent: Arc<Mutex<LaneReceiver>>,
    _end: oneshot::Sender<()>,
}

impl Drop for LaneLoan<'_> {
    fn drop(&mut self) {
        std::mem::swap(self.owner, &mut self.lent.lock());
    }
}

/// Packs messages into one frame. If the last one is too large, it is split into further frames.
fn into_frames(mut messages: Vec<RaftMessage>) -> Vec<RaftFrame> {
    let large = messages.pop_if(|last| last.encoded_len() > WHOLE_BYTES);
    let mut frames = vec![RaftFrame {
        messages,
        ..RaftFrame::default()
    }];
    frames.extend(large.iter().flat_map(pieces));
    frames
}

fn pieces(message: &RaftMessage) -> Vec<RaftFrame> {
    let mut rest = bytes::Bytes::from(message.encode_to_vec());
    let mut frames = Vec::new();
    while !rest.is_empty() {
        let piece = rest.split_to(rest.len().min(FRAME_BYTES));
        frames.push(RaftFrame {
            messages: Vec::new(),
            piece,
            piece_rest: rest.len() as u64,
        });
    }
    frames
}

/// Reassembles split messages on the receiving side.
#[derive(Default)]
pub(super) struct Reassembler {
    start: BytesMut,
    /// How many bytes of the message have not come yet.
    rest: u64,
}

impl Reassembler {
    /// Consumes a frame and returns the messages that are complete.
    pub(super) fn take(&mut self, frame: RaftFrame) -> Result<Vec<RaftMessage>, Status> {
        let mixed =
            || Status::invalid_argument("the pieces of a split raft message do not fit together");
        let mut messages = frame.messages;
        let is_within = !self.start.is_empty();
        if frame.piece.is_empty() {
            return (!is_within).then_some(messages).ok_or_else(mixed);
        }
        let length = frame.piece.len() as u64;
        let total = length.saturating_add(frame.piece_rest);
        if is_within && total != self.rest {
            return Err(mixed());
        }
        if !is_within && total > MAX_MESSAGE_BYTES as u64 {
            return Err(Status::invalid_argument(format!(
                "a raft message of {total} bytes exceeds the limit of {MAX_MESSAGE_BYTES} bytes"
            )));
        }
        // Do not preallocate: the announced size is untrusted.
        self.start.extend_from_slice(&frame.piece);
        self.rest = frame.piece_rest;
        if self.rest == 0 {
            let decoded = RaftMessage::decode(self.start.split().freeze());
            messages.push(decoded.map_err(|error| Status::invalid_argument(error.to_string()))?);
        }
        Ok(messages)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use raft::eraftpb::Entry;

    use super::*;

    fn append(index: u64, entries: usize) -> Message {
        Message {
            msg_type: MessageType::MsgAppend,
            index,
            entries: vec![Entry::default(); entries].into(),
            ..Message::default()
        }
    }

    #[test]
    fn entries_that_are_sent_again_replace_the_queued_appends() {
        let (sender, mut queue) = lane();
        let transfer = Message {
            msg_type: MessageType::MsgTimeoutNow,
            ..Message::default()
        };
        let replaced = [append(10, 2), append(12, 2), append(14, 0)];
        let kept = [transfer, append(9, 1), append(9, 0), append(10, 3)];
        let [transfer, later @ ..] = kept.clone();

        assert!(sender.push(transfer));
        for message in replaced.into_iter().chain(later) {
            assert!(sender.push(message));
        }

        let sent = queue.next_messages().now_or_never().unwrap().unwrap();
        assert_eq!(sent, kept.map(to_wire));
        assert_eq!(queue.counts.bytes.load(Ordering::Relaxed), 0);
    }

    /// Each append of a full window is followed by one that raises the commit index.
    #[test]
    fn a_full_window_of_tiny_appends_fits() {
        let (sender, _queue) = lane();
        assert!((0..2 * 60_000).all(|_| sender.push(Message::default())));
    }

    #[test]
    fn after_a_loan_its_stream_ends_and_the_owner_gets_the_queued_messages() {
        let (sender, mut queue) = lane();
        let (loan, frames) = queue.lend();
        let mut frames = Box::pin(frames);
        assert!(sender.push(Message::default()));
        assert!(matches!(frames.next().now_or_never(), Some(Some(_))));
        assert!(sender.push(Message::default()));
        drop(loan);
        assert_eq!(frames.next().now_or_never(), Some(None));
        assert!(matches!(queue.next().now_or_never(), Some(Some(_))));
    }
}
