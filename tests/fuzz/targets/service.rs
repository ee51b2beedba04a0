//! The service of `tests/h2`, without deliberate panics and huge responses, which would count as findings.
//!
//! The first byte of a path selects the call, and the second one its size or duration.

#[path = "../../h2/service.rs"]
#[allow(dead_code, reason = "tests/h2 shares the file")]
mod shared;

use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use parking_lot::Mutex;
use stele::internals::h2::{End, Head, STALL_LIMIT, Service, Stream};

pub(crate) use shared::Seen;
use shared::TestCall;

pub(super) const PATHS: [&str; 9] = ["/wa", "/sa", "/lz", "/m1", "/Mz", "/k1", "/d1", "/f1", "/"];

#[derive(Clone, Default)]
pub(crate) struct TestService(pub(crate) Arc<Mutex<Seen>>);

impl Service for TestService {
    type Call = TestCall;

    fn open(&mut self, head: &Head, stream: &mut Stream<'_>) -> TestCall {
        self.0.lock().opened += 1;
        let &[_, kind, number, ..] = head.path() else {
            return TestCall::Echo(Vec::new());
        };
        let len = usize::from(number);
        match kind {
            b'w' => return TestCall::Whole(len),
            b's' => {
                stream.set_stall_limit(STALL_LIMIT);
                return TestCall::Whole(len << 8);
            }
            b'l' => {
                return TestCall::Long {
                    sent: 0,
                    len: len << 9,
                };
            }
            b'm' => return TestCall::Message(len),
            b'M' => return TestCall::Message(len << 14),
            b'k' => return TestCall::Keep(len),
            b'd' => stream.set_deadline(stream.now() + Duration::from_secs(number.into())),
            b'f' => stream.send_headers_only(200, head.fields()),
            _ => {}
        }
        TestCall::Ignore
    }

    fn poll(&mut self, call: &mut TestCall, stream: &mut Stream<'_>, cx: &mut Context<'_>) {
        shared::TestService(self.0.clone()).poll(call, stream, cx);
    }

    fn close(&mut self, _: TestCall, end: End) {
        self.0.lock().ends.push(end);
    }

    fn report_limit(&mut self, _: &'static str) {}
}
