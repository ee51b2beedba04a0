//! Linearizable reads, in rounds that share one read index request.
//!
//! The leader responds with its commit index once a majority has confirmed its leadership.
//! The readers continue when that index is applied here. Readers that arrive during a round
//! need the next one (GEN-14). That begins when no round runs, or earlier if the caller lets rounds
//! overlap. A response ends every round that began before its request was sent.
//!
//! Each request has a unique context, even across retries and restarts. Otherwise raft could treat
//! the confirmation of an earlier request as confirming a later request (etcd-io/raft #397).

use std::collections::VecDeque;

use raft::eraftpb::{Message, MessageType};

/// Bounds the requests to a leader that does not respond. At about one round a millisecond, only
/// members in different regions reach it.
const MAX_ROUNDS: usize = 64;

/// Makes the contexts of the peers' requests unique, because etcd before its pull request 21399
/// repeats a context when it retries. The leader appends a counter to each context, and removes the
/// counter from its response. A counter suffices, since raft ignores confirmations of other terms.
#[derive(Default)]
pub(super) struct ForwardedReads {
    count: u64,
}

impl ForwardedReads {
    /// Call this for every `MsgReadIndex` of a peer that this member answers as the leader.
    pub(super) fn make_unique(&mut self, request: &mut Message) {
        self.count += 1;
        if let Some(entry) = request.entries.first_mut() {
            entry.data = [&entry.data, &self.count.to_be_bytes()[..]].concat().into();
        }
    }

    /// Call this for every outgoing message.
    pub(super) fn restore_context(message: &mut Message) {
        if message.msg_type == MessageType::MsgReadIndexResp
            && let Some(entry) = message.entries.first_mut()
        {
            entry.data.truncate(entry.data.len() - size_of::<u64>());
        }
    }
}

/// The readers of one member.
pub(super) struct ReadRounds<R> {
    member_id: u64,
    /// Identifies this run of the member. It is different after each restart.
    run: u64,
    /// Ticks after which a read index request is repeated. At least 1.
    retry_ticks: u64,
    /// The sequence number of the last read index request.
    last_request: u64,
    /// The readers that wait for the next round to begin.
    waiting: Vec<R>,
    /// The running rounds, oldest first.
    rounds: VecDeque<Round<R>>,
    /// The number of ticks that readers have waited for a round to begin.
    stalled_ticks: u64,
}

/// The readers for which a read index request has been sent.
struct Round<R> {
    readers: Vec<R>,
    /// The number of the round's first request. A response to that request or to any later one ends
    /// the round, because all these requests were sent after the readers arrived.
    first_request: u64,
    began_at_tick: u64,
    asked_at_tick: u64,
    /// The leader to which the round's first request was sent.
    leader: u64,
    /// The term in which that request was sent.
    term: u64,
}

impl<R> ReadRounds<R> {
    pub(super) fn new(member_id: u64, run: u64, retry_ticks: u64) -> ReadRounds<R> {
        ReadRounds {
            member_id,
            run,
            retry_ticks: retry_ticks.max(1),
            last_request: 0,
            waiting: Vec::new(),
            rounds: VecDeque::new(),
            stalled_ticks: 0,
        }
    }

    pub(super) fn add(&mut self, readers: Vec<R>) {
        if self.waiting.is_empty() {
            self.waiting = readers;
        } else {
            self.waiting.extend(readers);
        }
    }

    /// Whether a round can begin: readers are waiting, and no round is running.
    pub(super) fn is_due(&self) -> bool {
        self.rounds.is_empty() && !self.waiting.is_empty()
    }

    /// Whether readers are waiting, and could get a round beside the running ones.
    pub(super) fn can_overlap(&self) -> bool {
        !self.waiting.is_empty() && (1..MAX_ROUNDS).contains(&self.rounds.len())
    }

    pub(super) fn last_request(&self) -> u64 {
        self.last_request
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rounds.is_empty() && self.waiting.is_empty()
    }

    /// Begins a round, and returns the context for its first read index request.
    pub(super) fn begin(&mut self, leader: u64, term: u64, tick: u64) -> Vec<u8> {
        debug_assert!(self.rounds.len() < MAX_ROUNDS);
        let context = self.next_context();
        self.stalled_ticks = 0;
        self.rounds.push_back(Round {
            readers: std::mem::take(&mut self.waiting),
            first_request: self.last_request,
            began_at_tick: tick,
            asked_at_tick: tick,
            leader,
            term,
        });
        context
    }

    /// Drops readers that have given up. Returns the context for a new request if the oldest
    /// round has waited for `retry_ticks`.
    pub(super) fn retry(
        &mut self,
        tick: u64,
        has_given_up: impl Fn(&R) -> bool,
    ) -> Option<Vec<u8>> {
        self.waiting.retain(|reader| !has_given_up(reader));
        if tick < self.rounds.front()?.asked_at_tick + self.retry_ticks {
            return None;
        }

        self.rounds.retain_mut(|round| {
            round.asked_at_tick = tick;
            round.readers.retain(|reader| !has_given_up(reader));
            !round.readers.is_empty()
        });
        (!self.rounds.is_empty()).then(|| self.next_context())
    }

    /// Counts a tick. Returns true every `retry_ticks` while readers wait for a round to begin.
    pub(super) fn is_stalled(&mut self) -> bool {
        if !self.is_due() {
            self.stalled_ticks = 0;
            return false;
        }
        self.stalled_ticks += 1;
        self.stalled_ticks.is_multiple_of(self.retry_ticks)
    }

    /// Ends the rounds that the response with this context answers, and returns their readers.
    pub(super) fn answered(&mut self, context: &[u8]) -> Option<Vec<R>> {
        let request = self.request_of(context)?;
        let count = self
            .rounds
            .partition_point(|round| round.first_request <= request);
        let mut ended = self.rounds.drain(..count);
        let mut readers = ended.next()?.readers;
        readers.extend(ended.flat_map(|round| round.readers));
        Some(readers)
    }

    /// The age of the oldest running round, or 0.
    pub(super) fn round_ticks(&self, tick: u64) -> u64 {
        self.rounds
            .front()
            .map_or(0, |round| tick - round.began_at_tick)
    }

    /// If a round began under another leader, all readers join the next round.
    pub(super) fn leader_changed(&mut self, leader: u64, term: u64) {
        let is_outdated = |round: &Round<R>| round.leader != leader || round.term != term;
        if leader != 0 && self.rounds.iter().any(is_outdated) {
            let readers = self.rounds.drain(..).flat_map(|round| round.readers);
            self.waiting.extend(readers);
        }
    }

    /// A context consists of the member id, the run and the request number.
    pub(super) fn next_context(&mut self) -> Vec<u8> {
        self.last_request += 1;
        let words = [self.member_id, self.run, self.last_request];
        words.iter().flat_map(|word| word.to_be_bytes()).collect()
    }

    /// Extracts the request number. Returns `None` unless this run of the member made the context.
    fn request_of(&self, context: &[u8]) -> Option<u64> {
        let rest = context.strip_prefix(&self.member_id.to_be_bytes())?;
        let request = rest.strip_prefix(&self.run.to_be_bytes())?;
        Some(u64::from_be_bytes(request.try_into().ok()?))
    }
}
