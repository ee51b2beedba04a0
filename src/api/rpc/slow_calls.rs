//! Remembers the last calls that were logged as slow, for the console.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tonic::Code;

use super::status::code_name;
use super::timing::Steps;
use crate::logging::timestamp;
use crate::proto::console::SlowCall;

/// Enough calls to fill the console's table. Older calls can be found in the log.
const KEPT_CALLS: usize = 100;

pub(super) struct SlowCalls {
    /// A call that takes longer than this counts as slow.
    pub(super) threshold: Duration,
    calls: Mutex<VecDeque<SlowCall>>,
}

impl SlowCalls {
    pub(super) fn new(threshold: Duration) -> SlowCalls {
        let calls = Mutex::default();
        SlowCalls { threshold, calls }
    }

    pub(super) fn add(&self, path: &str, remote: Option<SocketAddr>, code: Code, steps: &Steps) {
        let call = SlowCall {
            time: timestamp(),
            method: path.to_owned(),
            microseconds: steps.spent().as_micros() as u64,
            remote: remote.map_or_else(String::new, |address| address.to_string()),
            code: code_name(code),
            steps: steps.to_string(),
        };
        let mut calls = self.calls.lock();
        calls.push_front(call);
        calls.truncate(KEPT_CALLS);
    }

    pub(super) fn newest_first(&self) -> Vec<SlowCall> {
        self.calls.lock().clone().into()
    }
}
