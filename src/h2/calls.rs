//! The open calls of a connection: which one runs next, their memory and their timers.
//!
//! Ready calls run first. A call is ready if it has new data, was woken, or has an expired
//! timer. Next, the partly sent responses take turns to send, so a large response cannot
//! hold up a small one.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::task::{Context, Waker};

use foldhash::HashMap;
use tokio::time::Instant;

use super::frame::{ErrorCode, MAX_WINDOW, Violation};
use super::head::Head;
use super::limits::{
    HARD_BACKLOG_BYTES, MAX_BACKLOG_BYTES, MAX_BACKLOG_SHARE_BYTES, MAX_GRANTED_BYTES,
    MAX_REQUEST_BYTES, REQUEST_RESERVE_BYTES, STALL_LIMIT, STREAM_BYTES, TIME_SLICE,
};
use super::output::Output;
use super::service::{End, Service};
use super::stream::{ResponsePhase, Stream, StreamState};
use super::wakes::{CallWaker, WakeList};

/// The server remembers this many of the streams that it has reset. Frames that were already in
/// flight for those streams are ignored.
const REMEMBERED_RESETS: usize = 128;

pub(super) struct Calls<S: Service> {
    service: S,
    pub(super) output: Output,
    open: HashMap<u32, Box<OpenCall<S::Call>>>,
    stream_window_bytes: usize,
    memory: MemoryUse,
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
    /// Header fields and stream overhead. The connection's total also includes unread request data.
    request: usize,
    granted: usize,
    backlog: usize,
}

impl<S: Service> Calls<S> {
    pub(super) fn new(service: S, stream_window_bytes: usize) -> Calls<S> {
        Calls {
            service,
            output: Output::new(),
            open: HashMap::default(),
            stream_window_bytes,
            memory: MemoryUse::default(),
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
        let request = head.size_bytes + STREAM_BYTES;
        if self.memory.request + request > MAX_REQUEST_BYTES {
            return Err(ErrorCode::RefusedStream);
        }
        self.memory.request += request;
        let mut stream = StreamState::default();
        stream.id = id;
        stream.send_window = send_window;
        stream.receive_window = self.stream_window_bytes;
        stream.missing_bytes = head.content_length;
        let schedule = self.wakes.waker(id);
        let open = Box::new(OpenCall {
            call: self
                .service
                .open(head, &mut Stream::new(&mut stream, &mut self.output, now)),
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
        let request_bytes = self.memory.request + data.len();
        if request_bytes > MAX_REQUEST_BYTES
            && open.stream.is_untouched()
            && open.memory.granted == 0
        {
            // Refusing the stream is safe: the call has had no effect, and gRPC clients retry it.
            return Err(ErrorCode::RefusedStream);
        }
        if request_bytes > MAX_REQUEST_BYTES + REQUEST_RESERVE_BYTES {
            return Err(ErrorCode::EnhanceYourCalm);
        }
        open.stream.receive(data, padded_len, is_last)?;
        self.memory.request += data.len();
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

    /// Runs calls until none is left, the output fills up or the time slice ends.
    pub(super) fn run_pass(&mut self, clock: impl Fn() -> Instant) {
        // If the output is already full, calls still run, and their responses are queued.
        let was_full = self.output.is_full();
        let mut now = clock();
        let until = now + TIME_SLICE;
        while let Some(id) = self.next_call() {
            self.run(id, now);
            now = clock();
            if now >= until || self.output.is_full() != was_full {
                break;
            }
        }
        // Give one waiting response a turn in every pass, so busy calls cannot starve responses.
        if let Some(id) = self.next_turn() {
            self.run(id, now);
        }
        self.service.end_pass();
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
        self.memory.request -= open.memory.request + open.stream.received.len();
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
        self.service.close(open.call, end);
    }

    pub(super) fn shrink(&mut self) {
        self.output.shrink();
        self.open.shrink_to(2 * self.open.len());
    }

    fn may_resume(&self) -> bool {
        !self.postponed.is_empty() && self.memory.backlog < MAX_BACKLOG_BYTES
    }

    fn may_grant(&self) -> bool {
        !self.awaiting_grant.is_empty() && self.memory.granted < MAX_GRANTED_BYTES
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
        let received_bytes = open.stream.received.len();
        let mut stream = Stream::new(&mut open.stream, &mut self.output, now);
        stream.send_queued();
        if !stream.is_finished() {
            let mut cx = Context::from_waker(&open.waker);
            self.service.poll(&mut open.call, &mut stream, &mut cx);
        }
        let is_writable = stream.is_writable();
        let stream = &mut open.stream;
        self.memory.request -= received_bytes - stream.received.len();

        let has_passed = |time: Option<Instant>| time.is_some_and(|time| time <= now);
        let (code, end) = match stream.phase {
            ResponsePhase::Sent if stream.is_request_complete => {
                return self.close(id, End::Finished);
            }
            // Tells the client that the rest of its request is not needed (RFC 9113, 8.1).
            ResponsePhase::Sent => (ErrorCode::NoError, End::Finished),
            ResponsePhase::Reset(code) => (code, End::Finished),
            ResponsePhase::Draining(_)
                if open.memory.backlog == 0 && self.memory.backlog >= HARD_BACKLOG_BYTES =>
            {
                (ErrorCode::EnhanceYourCalm, End::Stalled)
            }
            _ if has_passed(stream.deadline) => (ErrorCode::Cancel, End::Deadline),
            _ if has_passed(stream.stalls_at) => (ErrorCode::Cancel, End::Stalled),
            _ => {
                if !is_writable && stream.send_window > 0 && !stream.awaits_turn {
                    stream.awaits_turn = true;
                    self.awaiting_turn.push_back(id);
                }
                open.count_backlog(&mut self.memory);
                open.grant(
                    self.stream_window_bytes,
                    &mut self.memory,
                    &mut self.awaiting_grant,
                );
                let window_bytes = self.stream_window_bytes.max(open.memory.granted);
                open.stream.refill_window(window_bytes, &mut self.output);
                return open.set_timer(is_writable, now, &mut self.timers);
            }
        };
        self.reset(id, code, end);
    }
}

impl<S: Service> Drop for Calls<S> {
    fn drop(&mut self) {
        let ids: Vec<u32> = self.open.keys().copied().collect();
        for id in ids {
            self.close(id, End::Disconnected);
        }
        let MemoryUse {
            request,
            granted,
            backlog,
        } = self.memory;
        let is_balanced = request + granted + backlog + self.timers.len() == 0;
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
    /// reserved at once, so that half-received messages never wait for each other's memory.
    fn grant(&mut self, window_bytes: usize, total: &mut MemoryUse, queue: &mut VecDeque<u32>) {
        let wanted = self.stream.wanted_bytes;
        if wanted == self.memory.granted {
            return;
        }
        total.granted -= std::mem::take(&mut self.memory.granted);
        if wanted <= window_bytes || self.awaits_grant {
            return;
        }
        if total.granted < MAX_GRANTED_BYTES {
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
    fn set_timer(
        &mut self,
        is_writable: bool,
        now: Instant,
        timers: &mut BTreeSet<(Instant, u32)>,
    ) {
        let stream = &mut self.stream;
        let limit = if !is_writable && stream.stall_limit.is_some() {
            stream.stall_limit
        } else {
            (stream.wanted_bytes > stream.received.len() && !self.awaits_grant)
                .then_some(STALL_LIMIT)
        };
        stream.stalls_at = limit.map(|limit| stream.stalls_at.unwrap_or(now + limit));
        let times = [stream.deadline, stream.wake_at, stream.stalls_at];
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
