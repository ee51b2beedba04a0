//! A client that drives the server's HTTP/2 session directly, without a socket, and records what
//! comes back.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::MutexGuard;
use stele::internals::h2::{Limits, Session, Violation};
use tokio::time::Instant;

use crate::frames::{self, DATA, END_STREAM, Frame, MAX_PAYLOAD_BYTES};
use crate::service::{Seen, TestService};

pub(crate) const WIDE: u32 = 1 << 30;

pub(crate) struct Client {
    pub(crate) session: Session<TestService>,
    pub(crate) service: TestService,
    pub(crate) now: Instant,
    /// Bytes that the client has sent and the server has not consumed yet.
    pub(crate) unread: Vec<u8>,
    pub(crate) is_reading: bool,
    /// The stream window that the server has announced.
    pub(crate) window_bytes: usize,
    pub(crate) ignores_settings: bool,
    pub(crate) next_id: u32,
    pub(crate) streams: BTreeMap<u32, ClientStream>,
    /// Streams in the order in which their responses ended.
    pub(crate) finished: Vec<u32>,
    pub(crate) violation: Option<Violation>,
    /// Last stream id and code of each GOAWAY.
    pub(crate) go_aways: Vec<(u32, u32)>,
    decoder: loona_hpack::Decoder<'static>,
    block: Vec<u8>,
}

#[derive(Default)]
pub(crate) struct ClientStream {
    /// Headers and trailers, as `name: value`.
    pub(crate) fields: Vec<String>,
    pub(crate) body: Vec<u8>,
    pub(crate) is_finished: bool,
    pub(crate) reset: Option<u32>,
    pub(crate) sent_bytes: usize,
    pub(crate) granted_bytes: usize,
}

impl Client {
    /// Creates a client with the default limits and a large connection window.
    pub(crate) fn new(stream_window: u32) -> Client {
        let mut client = Client::with(Limits::default(), stream_window);
        client.send(&frames::window_update(0, WIDE));
        client
    }

    pub(crate) fn with(limits: Limits, stream_window: u32) -> Client {
        Client::serving(TestService::default(), limits, stream_window)
    }

    pub(crate) fn serving(service: TestService, limits: Limits, stream_window: u32) -> Client {
        let now = Instant::now();
        Client {
            session: Session::new(service.clone(), limits, now),
            service,
            now,
            unread: frames::greeting(stream_window),
            is_reading: true,
            window_bytes: limits.stream_window_bytes,
            ignores_settings: false,
            next_id: 1,
            streams: BTreeMap::new(),
            finished: Vec::new(),
            violation: None,
            go_aways: Vec::new(),
            decoder: loona_hpack::Decoder::new(),
            block: Vec::new(),
        }
    }

    pub(crate) fn seen(&self) -> MutexGuard<'_, Seen> {
        self.service.0.lock()
    }

    /// Sends a request without a body, and returns its stream id.
    pub(crate) fn call(&mut self, path: &str) -> u32 {
        self.request(END_STREAM, &frames::post(path, &[]))
    }

    /// Sends the headers of a request, and leaves the stream open for the body.
    pub(crate) fn open(&mut self, path: &str) -> u32 {
        self.request(0, &frames::post(path, &[]))
    }

    pub(crate) fn request(&mut self, flags: u8, block: &[u8]) -> u32 {
        let id = self.next_id;
        self.next_id += 2;
        self.streams.entry(id).or_default();
        self.send(&frames::headers(id, flags, block));
        id
    }

    /// Sends the next part of `body` in one frame that fits the window. Returns the part's length.
    pub(crate) fn upload(&mut self, id: u32, body: &[u8]) -> usize {
        let stream = self.streams.get_mut(&id).unwrap();
        let allowed = (self.window_bytes + stream.granted_bytes).max(stream.sent_bytes);
        let end = body
            .len()
            .min(allowed)
            .min(stream.sent_bytes + MAX_PAYLOAD_BYTES);
        let piece = &body[std::mem::replace(&mut stream.sent_bytes, end)..end];
        if !piece.is_empty() {
            let flags = if end == body.len() { END_STREAM } else { 0 };
            self.send(&frames::frame(DATA, flags, id, piece));
        }
        piece.len()
    }

    /// Advances the simulated clock, and runs the session each time one of its timers is due.
    pub(crate) fn wait(&mut self, seconds: u64) {
        let until = self.now + Duration::from_secs(seconds);
        while let Some(time) = self.session.next_timer().filter(|time| *time <= until)
            && self.violation.is_none()
        {
            self.now = self.now.max(time);
            self.send(&[]);
        }
        self.now = until;
    }

    /// Sends bytes and runs the session until it has nothing to do.
    pub(crate) fn send(&mut self, bytes: &[u8]) {
        self.unread.extend(bytes);
        while self.violation.is_none() {
            // Give the session about as many bytes as one read from a socket would return.
            let input = &self.unread[..self.unread.len().min(32 << 10)];
            match self.session.pass(input, || self.now) {
                Ok(used) => drop(self.unread.drain(..used)),
                Err(violation) => self.violation = Some(violation),
            }
            if self.is_reading {
                let output = self.session.output().to_vec();
                // Consume the output in two steps, to simulate a partial write to a full socket.
                self.session.advance_output(output.len() / 2);
                assert!(self.session.output() == &output[output.len() / 2..]);
                self.session.advance_output(output.len().div_ceil(2));
                let mut rest = &output[..];
                while !rest.is_empty() {
                    self.record(&frames::read(&mut rest).expect("whole frames"));
                }
            }
            if !self.session.has_work(&self.unread) {
                break;
            }
        }
    }

    fn record(&mut self, frame: &Frame<'_>) {
        assert!(frame.payload.len() <= MAX_PAYLOAD_BYTES);
        let number = |at: usize| frames::number(&frame.payload[at..]);
        if frame.kind == frames::GOAWAY {
            self.go_aways.push((number(0), number(4)));
        }
        if frame.kind == frames::SETTINGS && !self.ignores_settings {
            for setting in frame.payload.chunks(6) {
                if setting[1] == frames::INITIAL_WINDOW_SIZE {
                    self.window_bytes = frames::number(&setting[2..]) as usize;
                }
            }
        }
        if frame.id == 0 {
            return;
        }
        let stream = self.streams.entry(frame.id).or_default();
        if matches!(frame.kind, DATA | frames::HEADERS) {
            assert!(
                !stream.is_finished && stream.reset.is_none(),
                "a frame after the end"
            );
            stream.is_finished = frame.flags & END_STREAM != 0;
            self.finished.extend(stream.is_finished.then_some(frame.id));
        }
        match frame.kind {
            DATA => stream.body.extend(frame.payload),
            frames::HEADERS | frames::CONTINUATION => self.block.extend(frame.payload),
            frames::RST_STREAM => stream.reset = stream.reset.or(Some(number(0))),
            frames::WINDOW_UPDATE => stream.granted_bytes += number(0) as usize,
            other => panic!("a frame of type {other} on a stream"),
        }
        if frame.flags & frames::END_HEADERS != 0 {
            for (name, value) in self
                .decoder
                .decode(&std::mem::take(&mut self.block))
                .unwrap()
            {
                stream
                    .fields
                    .push(format!("{}: {}", name.escape_ascii(), value.escape_ascii()));
            }
        }
    }

    #[track_caller]
    pub(crate) fn assert_is_served(&mut self) {
        let id = self.call("/");
        assert_eq!(self.violation, None);
        assert_eq!(self.streams[&id].body, b"hello");
    }

    #[track_caller]
    pub(crate) fn assert_is_sent_away(&self, code: stele::internals::h2::ErrorCode) {
        assert_eq!(self.violation.map(|violation| violation.code), Some(code));
        assert_eq!(self.go_aways.last().map(|last| last.1), Some(code as u32));
    }
}
