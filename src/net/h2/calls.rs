//! The open calls of a connection: which one runs next, their memory and their timers.
//!
//! A call is *ready* if it has new data, was woken, or has an expired timer.
//!
//! Responses send in rounds, one turn each. A pass begins with the responses that are already
//! waiting, and the ready calls follow them. So a new call cannot overtake a waiting response, and
//! a large response holds up a small one by only one turn.
//!
//! A call that its client holds up may be reset: see [`super::stalls`].

use std::collections::{BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::{Context, Waker};

use foldhash::HashMap;
use tokio::time::Instant;

use super::frame::{ErrorCode, MAX_WINDOW, Violation};
use super::head::Head;
use super::intake::Intake;
use super::limits::{
    HARD_BACKLOG_BYTES, MAX_BACKLOG_BYTES, MAX_BACKLOG_SHARE_BYTES, STREAM_BYTES, TIME_SLICE,
    turn_bytes,
};
use super::output::Output;
use super::service::{End, Service};
use super::stalls::{self, Demand};
use super::stream::{ResponsePhase, Stream, StreamState};
use super::wakes::{CallWaker, WakeList};

/// The server remembers this many of the streams that it has reset. Frames that were already in
/// flight for those streams are ignored.
const REMEMBERED_RESETS: usize = 128;

const REQUESTS_TOO_LARGE: &str = "the connection's open requests exceed its share of the memory";
const BACKLOG_TOO_LARGE: &str = "the client has left 256 MiB of responses unread";

pub(super) struct Calls<S: Service> {
    pub(super) service: S,
    pub(super) output: Output,
    open: HashMap<u32, Box<OpenCall<S::Call>>>,
    intake: Intake,
    memory: MemoryUse,
    /// When a half-received message last made progress.
    last_upload: Instant,
    /// The earliest timer of each call that has one.
    timers: BTreeSet<(Instant, u32)>,
    recent_resets: VecDeque<u32>,
    pub(super) wakes: WakeList,

    // These queues may contain the ids of closed streams.
    ready: VecDeque<u32>,
    awaiting_turn: VecDeque<u32>,
    awaiting_grant: VecDeque<u32>,
    postponed: VecDeque<u32>,
}

struct OpenCall<C> {
    call: C,
    stream: StreamState,
    schedule: Arc<CallWaker>,
    waker: Waker,
    memory: MemoryUse,
    timer: Option<Instant>,
    is_started: bool,
    awaits_grant: bool,
}

/// Memory use in bytes. Each field counts against a different limit.
#[derive(Default)]
struct MemoryUse {
    /// Header fields and stream overhead.
    request: usize,
    /// Request data. Only the connection's total is tracked here.
    data: usize,
    granted: usize,
    backlog: usize,
}

impl<S: Service> Calls<S> {
    pub(super) fn new(service: S, stream_window_bytes: usize, now: Instant) -> Calls<S> {
        Calls {
            intake: Intake::new(service.request_budget(), stream_window_bytes),
            service,
            output: Output::new(),
            open: HashMap::default(),
            memory: MemoryUse::default(),
            last_upload: now,
            timers: BTreeSet::new(),
            recent_resets: VecDeque::new(),
            wakes: WakeList::default(),
            ready: VecDeque::new(),
            awaiting_turn: VecDeque::new(),
            awaiting_grant: VecDeque::new(),
            postponed: VecDeque::new(),
        }
    }

    pub(super) fn count(&self) -> usize {
        self.open.len()
    }

    pub(super) fn stream(&self, id: u32) -> Option<&StreamState> {
        self.open.get(&id).map(|open| &open.stream)
    }

    pub(super) fn was_reset(&self, id: u32) -> bool {
        self.recent_resets.contains(&id)
    }

    pub(super) fn open(
        &mut self,
        id: u32,
        head: &Head,
        send_window: i64,
        now: Instant,
    ) -> Result<(), ErrorCode> {
        let limit = self.intake.call_memory;
        let request = head.size_bytes + limit.call_bytes;
        if self.memory.request + self.memory.data + request > limit.limit_bytes {
            self.service.report_limit(REQUESTS_TOO_LARGE);
            return Err(ErrorCode::RefusedStream);
        }
        let mut stream = StreamState::default();
        stream.id = id;
        stream.send_window = send_window;
        stream.receive_window = self.intake.full_window_bytes;
        stream.missing_bytes = head.content_length;
        let turn_bytes = turn_bytes(self.awaiting_turn.len());
        let mut handle = Stream::new(&mut stream, &mut self.output, turn_bytes, now);
        let call = contain(|| self.service.open(head, &mut handle)).ok_or(ErrorCode::Internal)?;
        self.memory.request += request;
        self.memory.data += stream.data_bytes();
        let schedule = self.wakes.waker(id);
        let open = Box::new(OpenCall {
            call,
            stream,
            waker: Arc::clone(&schedule).into(),
            schedule,
            memory: MemoryUse {
                request,
                ..MemoryUse::default()
            },
            timer: None,
            is_started: false,
            awaits_grant: false,
        });
        self.open.insert(id, open);
        self.ready.push_back(id);
        Ok(())
    }

    /// Adds data to a request. `padded_len` includes padding, and counts against the window.
    pub(super) fn receive(
        &mut self,
        id: u32,
        data: &[u8],
        padded_len: usize,
        is_last: bool,
    ) -> Result<(), ErrorCode> {
        let open = self.open.get_mut(&id).ok_or(ErrorCode::StreamClosed)?;
        let request_bytes = self.memory.request + self.memory.data + data.len();
        let limit = self.intake.call_memory;
        if request_bytes > limit.limit_bytes
            && open.stream.is_untouched()
            && open.memory.granted == 0
        {
            // Refusing the stream is safe: the call has had no effect.
            self.service.report_limit(REQUESTS_TOO_LARGE);
            return Err(ErrorCode::RefusedStream);
        }
        if request_bytes > limit.hard_limit_bytes() {
            self.service.report_limit(REQUESTS_TOO_LARGE);
            return Err(ErrorCode::EnhanceYourCalm);
        }
        open.stream.receive(data, padded_len, is_last)?;
        self.memory.data += data.len();
        open.schedule(&mut self.ready);
        Ok(())
    }

    pub(super) fn widen_window(&mut self, id: u32, increment: i64) -> Result<(), ErrorCode> {
        let open = self.open.get_mut(&id);
        open.map_or(Ok(()), |open| {
            open.change_window(increment, &mut self.ready)
        })
    }

    pub(super) fn change_all_windows(&mut self, change: i64) -> Result<(), Violation> {
        let mut all = self.open.values_mut();
        all.try_for_each(|open| open.change_window(change, &mut self.ready))
            .map_err(|code| code.because("a stream window exceeds 2^31 - 1"))
    }

    /// Adapts the intake to the memory in use. Returns the stream window if it has changed.
    pub(super) fn adapt_intake(&mut self) -> Option<usize> {
        let MemoryUse { data, granted, .. } = self.memory;
        let has_waiting_message = !self.awaiting_grant.is_empty();
        if !self.intake.adapt(data, granted, has_waiting_message) {
            return None;
        }
        if self.intake.withheld_bytes() > 0 {
            // Unfinished requests may now need a grant or a window update. The oldest go first.
            let mut all: Vec<_> = self.open.values().collect();
            all.retain(|open| !open.stream.is_request_complete);
            all.sort_unstable_by_key(|open| open.stream.id);
            all.iter().for_each(|open| open.schedule(&mut self.ready));
        }
        Some(self.intake.window_bytes)
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Whether the next pass has a call to run, even if no waker or timer fires.
    pub(super) fn has_work(&self) -> bool {
        self.has_ready() || self.may_resume() || self.may_grant() || self.may_give_turn()
    }

    pub(super) fn next_timer(&self) -> Option<Instant> {
        self.timers.first().map(|timer| timer.0)
    }

    /// Schedules the calls that were woken or whose timer is due.
    pub(super) fn collect_news(&mut self, now: Instant) {
        self.wakes.move_to(&mut self.ready);
        while self.next_timer().is_some_and(|time| time <= now)
            && let Some((_, id)) = self.timers.pop_first()
            && let Some(open) = self.open.get_mut(&id)
        {
            open.timer = None;
            open.schedule(&mut self.ready);
        }
    }

    /// Gives each waiting response a turn, then runs the ready calls and further turns. Each step
    /// has its own time slice, so neither can starve the other.
    pub(super) fn run_pass(&mut self, clock: impl Fn() -> Instant) {
        if self.may_give_turn() {
            let mut round = 0..self.awaiting_turn.len();
            self.run_slice(&clock, |calls| round.next().and_then(|_| calls.next_turn()));
        }
        self.run_slice(&clock, Self::next_call);
        self.service.end_pass();
    }

    /// Runs calls until `next` has none, the output fills up or the time slice ends.
    fn run_slice(
        &mut self,
        clock: &impl Fn() -> Instant,
        mut next: impl FnMut(&mut Self) -> Option<u32>,
    ) {
        // If the output is already full, calls still run, and their responses are queued.
        let was_full = self.output.is_full();
        let mut now = clock();
        let until = now + TIME_SLICE;
        while let Some(id) = next(self) {
            self.run(id, now);
            now = clock();
            if now >= until || self.output.is_full() != was_full {
                break;
            }
        }
    }

    /// Sends RST_STREAM, and closes the call if the stream has one.
    pub(super) fn reset(&mut self, id: u32, code: ErrorCode, end: End) {
        self.output.reset(id, code);
        self.recent_resets.truncate(REMEMBERED_RESETS - 1);
        self.recent_resets.push_front(id);
        self.close(id, end);
    }

    pub(super) fn close(&mut self, id: u32, end: End) {
        let Some(open) = self.open.remove(&id) else {
            return;
        };
        self.memory.request -= open.memory.request;
        self.memory.data -= open.stream.data_bytes();
        self.memory.granted -= open.memory.granted;
        self.memory.backlog -= open.memory.backlog;
        if let Some(time) = open.timer {
            self.timers.remove(&(time, id));
        }
        for queue in [
            &mut self.awaiting_turn,
            &mut self.awaiting_grant,
            &mut self.postponed,
        ] {
            // Remove the ids of closed streams. Otherwise a blocked queue would grow forever.
            if queue.len() > 2 * self.open.len() {
                queue.retain(|id| self.open.contains_key(id));
            }
        }
        contain(|| self.service.close(open.call, end));
    }

    pub(super) fn shrink(&mut self) {
        self.output.shrink();
        self.open.shrink_to(2 * self.open.len());
    }

    fn may_resume(&self) -> bool {
        !self.postponed.is_empty() && self.memory.backlog < MAX_BACKLOG_BYTES
    }

    fn may_grant(&self) -> bool {
        !self.awaiting_grant.is_empty() && self.memory.granted < self.intake.allowance_bytes
    }

    fn may_give_turn(&self) -> bool {
        !self.awaiting_turn.is_empty() && self.output.takes_data()
    }

    fn next_call(&mut self) -> Option<u32> {
        while self.may_grant() {
            let id = self.awaiting_grant.pop_front()?;
            if let Some(open) = self.open.get_mut(&id) {
                open.awaits_grant = false;
                return Some(id);
            }
        }
        if self.may_resume() {
            self.ready.push_front(self.postponed.pop_front()?);
        }
        while let Some(id) = self.ready.pop_front() {
            match self.open.get_mut(&id) {
                Some(open) if open.is_started || self.memory.backlog < MAX_BACKLOG_BYTES => {
                    open.is_started = true;
                    open.schedule.unschedule();
                    return Some(id);
                }
                Some(_) => self.postponed.push_back(id),
                None => {}
            }
        }
        self.next_turn()
    }

    fn next_turn(&mut self) -> Option<u32> {
        while self.may_give_turn() {
            let id = self.awaiting_turn.pop_front()?;
            if let Some(open) = self.open.get_mut(&id) {
                open.stream.awaits_turn = false;
                return Some(id);
            }
        }
        None
    }

    /// Gives a call one turn. Then closes the call, or records what it is waiting for.
    fn run(&mut self, id: u32, now: Instant) {
        let open = self.open.get_mut(&id).expect("only open calls are chosen");
        open.stream.wake_at.take_if(|time| *time <= now);
        let data_bytes = open.stream.data_bytes();
        let turn_bytes = turn_bytes(self.awaiting_turn.len());
        let mut stream = Stream::new(&mut open.stream, &mut self.output, turn_bytes, now);
        stream.send_queued();
        let mut cx = Context::from_waker(&open.waker);
        let has_panicked = !stream.is_finished()
            && contain(|| self.service.poll(&mut open.call, &mut stream, &mut cx)).is_none();
        let is_writable = stream.is_writable();
        let stream = &mut open.stream;
        self.memory.data = self.memory.data - data_bytes + stream.data_bytes();

        let (code, end) = match stream.phase {
            _ if has_panicked => (ErrorCode::Internal, End::Panicked),
            ResponsePhase::Sent if stream.is_request_complete => {
                return self.close(id, End::Finished);
            }
            // Tells the client that the rest of its request is not needed (RFC 9113, 8.1).
            ResponsePhase::Sent => (ErrorCode::NoError, End::Finished),
            ResponsePhase::Reset(code) => (code, End::Finished),
            ResponsePhase::Draining(_)
                if open.memory.backlog == 0 && self.memory.backlog >= HARD_BACKLOG_BYTES =>
            {
                self.service.report_limit(BACKLOG_TOO_LARGE);
                (ErrorCode::EnhanceYourCalm, End::Stalled)
            }
            _ if stream.deadline.is_some_and(|time| time <= now) => {
                (ErrorCode::Cancel, End::Deadline)
            }
            _ => {
                if !is_writable && stream.send_window > 0 && !stream.awaits_turn {
                    stream.awaits_turn = true;
                    self.awaiting_turn.push_back(id);
                }
                open.count_backlog(&mut self.memory);
                open.grant(&self.intake, &mut self.memory, &mut self.awaiting_grant);
                open.stream
                    .refill_window(&self.intake, open.memory.granted, &mut self.output);
                let demand = Demand {
                    for_responses: !self.postponed.is_empty(),
                    for_requests: !self.awaiting_grant.is_empty()
                        || self.intake.is_budget_exceeded(),
                };
                let stream = &mut open.stream;
                let upload = stalls::of_upload(
                    stream,
                    open.awaits_grant,
                    &mut self.last_upload,
                    demand,
                    now,
                );
                let response = stalls::of_response(stream, is_writable, &self.output, demand, now);
                match response.or(upload) {
                    Some(stall) if stall.at <= now => self.service.report_limit(stall.reason),
                    stall => return open.set_timer(stall.map(|stall| stall.at), &mut self.timers),
                }
                (ErrorCode::EnhanceYourCalm, End::Stalled)
            }
        };
        self.reset(id, code, end);
    }
}

/// Runs code of the service. Returns `None` if it panics; the panic hook logs the cause.
fn contain<T>(work: impl FnOnce() -> T) -> Option<T> {
    catch_unwind(AssertUnwindSafe(work)).ok()
}

impl<S: Service> Drop for Calls<S> {
    fn drop(&mut self) {
        let ids: Vec<u32> = self.open.keys().copied().collect();
        for id in ids {
            self.close(id, End::Disconnected);
        }
        let MemoryUse {
            request,
            data,
            granted,
            backlog,
        } = self.memory;
        let is_balanced = request + data + granted + backlog + self.timers.len() == 0;
        debug_assert!(is_balanced || std::thread::panicking());
    }
}

impl<C> OpenCall<C> {
    fn schedule(&self, ready: &mut VecDeque<u32>) {
        if self.schedule.schedule() {
            ready.push_back(self.stream.id);
        }
    }

    fn change_window(&mut self, change: i64, ready: &mut VecDeque<u32>) -> Result<(), ErrorCode> {
        if self.stream.send_window <= 0 {
            self.schedule(ready);
        } else if self.stream.send_window + change <= 0 {
            // Until now the stream has waited only for its turn.
            self.stream.blocked_since = None;
        }
        self.stream.send_window += change;
        if self.stream.send_window > MAX_WINDOW {
            return Err(ErrorCode::FlowControl);
        }
        Ok(())
    }

    fn count_backlog(&mut self, total: &mut MemoryUse) {
        if let ResponsePhase::Draining(_) = self.stream.phase {
            total.backlog -= self.memory.backlog;
            self.memory.backlog =
                MAX_BACKLOG_SHARE_BYTES.min(self.stream.queued_bytes + STREAM_BYTES);
            total.backlog += self.memory.backlog;
        }
    }

    /// Reserves memory for an incoming message that exceeds the stream window. The whole message is
    /// reserved at once, so that half-received messages never wait for each other's memory. The
    /// grant lasts while the service keeps the message.
    fn grant(&mut self, intake: &Intake, total: &mut MemoryUse, queue: &mut VecDeque<u32>) {
        let wanted = self.stream.wanted_bytes;
        if wanted == self.memory.granted || (wanted == 0 && self.stream.kept_bytes > 0) {
            return;
        }
        total.granted -= std::mem::take(&mut self.memory.granted);
        if wanted <= self.stream.window_bytes(intake) || self.awaits_grant {
            return;
        }
        // A message may be granted beyond the allowance, so that any size can be received.
        if total.granted < intake.allowance_bytes {
            total.granted += wanted;
            self.memory.granted = wanted;
            let received = &mut self.stream.received;
            received.reserve(wanted.saturating_sub(received.len()));
        } else {
            self.awaits_grant = true;
            queue.push_back(self.stream.id);
        }
    }

    /// Moves the call's timer to an earlier time if needed, but never to a later one. A timer that
    /// fires before anything is due is simply set again.
    fn set_timer(&mut self, stalls_at: Option<Instant>, timers: &mut BTreeSet<(Instant, u32)>) {
        let stream = &self.stream;
        let times = [stream.deadline, stream.wake_at, stalls_at];
        if let Some(next) = times.into_iter().flatten().min()
            && self.timer.is_none_or(|timer| next < timer)
        {
            if let Some(later) = self.timer.replace(next) {
                timers.remove(&(later, stream.id));
            }
            timers.insert((next, stream.id));
        }
    }
}
