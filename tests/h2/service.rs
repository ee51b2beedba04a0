//! The service under test. The path selects what a call does:
//!
//! | path | response |
//! |---|---|
//! | `/whole/N` | N bytes, queued all at once |
//! | `/limited/N` | the same, with a stall limit |
//! | `/long/N` | N bytes, queued in pieces whenever the stream is writable |
//! | `/message/N` | empty, once N bytes have arrived |
//! | `/keep/N` | empty, a second after N bytes have arrived; the service keeps them meanwhile |
//! | `/panic/N` | none; `open` panics if N is 0, and otherwise `poll` does |
//! | `/sleep/N` | 1 MiB, after N seconds |
//! | `/deadline/N` | none; the deadline is in N seconds |
//! | `/ignore` | none, and the request body is never read |
//! | `/fields` | the request's header fields |
//! | any other | `hello` and the request's body, once that is complete |

use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use stele::internals::h2::{End, Head, RequestBudget, STALL_LIMIT, Service, Stream};
use tokio::time::Instant;

#[derive(Clone, Default)]
pub(crate) struct TestService(pub(crate) Arc<Mutex<Seen>>);

#[derive(Default)]
pub(crate) struct Seen {
    pub(crate) opened: usize,
    pub(crate) polls: usize,
    pub(crate) ends: Vec<End>,
    pub(crate) limits: Vec<&'static str>,
    pub(crate) budget: Option<Arc<RequestBudget>>,
    /// The wakers of the calls to `/ignore`.
    pub(crate) wakers: Vec<Waker>,
}

pub(crate) enum TestCall {
    Whole(usize),
    Long { sent: usize, len: usize },
    Message(usize),
    Keep(usize),
    Kept(Instant),
    Panic,
    Sleep(Instant),
    Ignore,
    Echo(Vec<u8>),
}

/// Returns bytes that depend on their offset, so that reordering can be detected.
pub(crate) fn pattern(offsets: std::ops::Range<usize>) -> Vec<u8> {
    let period: Vec<u8> = (offsets.start..offsets.start + 251)
        .map(|at| (at % 251) as u8)
        .collect();
    let mut bytes = period.repeat(offsets.len() / 251 + 1);
    bytes.truncate(offsets.len());
    bytes
}

impl Service for TestService {
    type Call = TestCall;

    fn open(&mut self, head: &Head, stream: &mut Stream<'_>) -> TestCall {
        self.0.lock().opened += 1;
        let path = String::from_utf8_lossy(head.path());
        let mut parts = path.split('/').skip(1);
        let name = parts.next().unwrap_or_default();
        let len = parts
            .next()
            .and_then(|n| n.parse().ok())
            .unwrap_or(0)
            .min(1 << 26);
        let time = stream.now() + Duration::from_secs(len as u64);
        match name {
            "whole" => return TestCall::Whole(len),
            "limited" => {
                stream.set_stall_limit(STALL_LIMIT);
                return TestCall::Whole(len);
            }
            "long" => return TestCall::Long { sent: 0, len },
            "message" => return TestCall::Message(len),
            "keep" => return TestCall::Keep(len),
            "panic" if len == 0 => panic!("as requested"),
            "panic" => return TestCall::Panic,
            "sleep" => return TestCall::Sleep(time),
            "deadline" => stream.set_deadline(time),
            "fields" => stream.send_headers_only(200, head.fields()),
            "ignore" => {}
            _ => return TestCall::Echo(b"hello".to_vec()),
        }
        TestCall::Ignore
    }

    fn poll(&mut self, call: &mut TestCall, stream: &mut Stream<'_>, cx: &mut Context<'_>) {
        const FIELDS: [(&str, &str); 1] = [("content-type", "test")];
        self.0.lock().polls += 1;
        let rest = match call {
            TestCall::Whole(len) => pattern(0..*len),
            TestCall::Long { sent, len } => {
                stream.send_headers(200, FIELDS);
                while *sent < *len {
                    if !stream.is_writable() {
                        return;
                    }
                    let piece = pattern(*sent..(*sent + 5000).min(*len));
                    *sent += piece.len();
                    stream.send_bytes(piece.into());
                }
                Vec::new()
            }
            TestCall::Message(len) | TestCall::Keep(len) if stream.received().len() < *len => {
                return stream.want(*len);
            }
            TestCall::Keep(len) => {
                stream.take(*len);
                stream.keep(*len);
                let time = stream.now() + Duration::from_secs(1);
                *call = TestCall::Kept(time);
                return stream.wake_at(time);
            }
            TestCall::Sleep(time) | TestCall::Kept(time) if stream.now() < *time => {
                return stream.wake_at(*time);
            }
            TestCall::Panic => panic!("as requested"),
            TestCall::Message(_) | TestCall::Kept(_) => Vec::new(),
            TestCall::Sleep(_) => pattern(0..1 << 20),
            TestCall::Ignore => return self.0.lock().wakers.push(cx.waker().clone()),
            TestCall::Echo(body) => {
                body.extend_from_slice(&stream.take(stream.received().len()));
                if !stream.is_request_complete() {
                    return;
                }
                std::mem::take(body)
            }
        };
        stream.send_headers(200, FIELDS);
        // Send several pieces, to check that the queue keeps their order.
        let third = rest.len() / 3;
        stream.send_bytes(rest[..third].to_vec().into());
        stream.send_bytes(rest[third..2 * third].to_vec().into());
        stream.send_bytes(rest[2 * third..].to_vec().into());
        stream.finish([("result", "ok")]);
    }

    fn close(&mut self, _: TestCall, end: End) {
        self.0.lock().ends.push(end);
    }

    fn report_limit(&mut self, reason: &'static str) {
        self.0.lock().limits.push(reason);
    }

    fn request_budget(&self) -> Option<Arc<RequestBudget>> {
        self.0.lock().budget.clone()
    }
}
