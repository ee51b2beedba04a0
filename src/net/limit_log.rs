//! Logs why the server has ended a call or a connection. A client can cause such events at any
//! rate, so each reason is logged at most once per [`INTERVAL`].

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::warn;

use super::ClientInfo;

const INTERVAL: Duration = Duration::from_secs(10);

static RECENT: Mutex<RecentLines> = Mutex::new(RecentLines(BTreeMap::new()));

pub(super) fn ended_call(client: &ClientInfo, reason: &'static str) {
    if let Some(omitted) = admit(reason) {
        let remote = client.remote_name();
        warn!("remote-addr" = remote, reason, omitted, "ended a call");
    }
}

pub(super) fn closed_connection(client: &ClientInfo, reason: &'static str) {
    if let Some(omitted) = admit(reason) {
        let remote = client.remote_name();
        warn!(
            "remote-addr" = remote,
            reason, omitted, "closed a connection"
        );
    }
}

fn admit(reason: &'static str) -> Option<u64> {
    RECENT.lock().admit(reason, Instant::now())
}

/// For each reason, when it may be logged again and how many lines were omitted. Reasons are
/// constants, so the map stays small.
struct RecentLines(BTreeMap<&'static str, (Instant, u64)>);

impl RecentLines {
    /// If a line is due, returns how many were omitted since the last one.
    fn admit(&mut self, reason: &'static str, now: Instant) -> Option<u64> {
        let (due_at, omitted) = self.0.entry(reason).or_insert((now, 0));
        if now < *due_at {
            *omitted += 1;
            return None;
        }
        *due_at = now + INTERVAL;
        Some(std::mem::take(omitted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_counted_and_hides_no_other_reason() {
        let (mut lines, now) = (RecentLines(BTreeMap::new()), Instant::now());
        assert_eq!(lines.admit("a", now), Some(0));
        (0..5).for_each(|_| assert_eq!(lines.admit("a", now + INTERVAL / 2), None));
        assert_eq!(lines.admit("b", now), Some(0));
        assert_eq!(lines.admit("a", now + INTERVAL), Some(5));
    }
}
