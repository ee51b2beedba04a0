//! Logs why the server has ended a call or a connection. A client can cause such events at any
//! rate, so each reason is logged at most once in ten seconds.

use std::time::Instant;

use tracing::warn;

use super::ClientInfo;
use crate::limits::LogLimit;

static WARNINGS: LogLimit<10> = LogLimit::new();

pub(super) fn ended_call(client: &ClientInfo, reason: &'static str) {
    if let Some(omitted) = WARNINGS.admit(reason, Instant::now()) {
        let remote = client.remote_name();
        warn!("remote-addr" = remote, reason, omitted, "ended a call");
    }
}

pub(super) fn closed_connection(client: &ClientInfo, reason: &'static str) {
    if let Some(omitted) = WARNINGS.admit(reason, Instant::now()) {
        let remote = client.remote_name();
        warn!(
            "remote-addr" = remote,
            reason, omitted, "closed a connection"
        );
    }
}
