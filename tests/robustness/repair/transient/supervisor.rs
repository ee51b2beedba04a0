//! Restarts a failed member after a second, as the packaged systemd unit does.
//!
//! It acts only when it is polled. The unit does not restart a member that exits with 0, so that
//! fails the test, as does a crash of stele.

use std::time::{Duration, Instant};

use crate::support::process::{Program, Server};

const RESTART_DELAY: Duration = Duration::from_secs(1);

/// The supervisor of one member.
#[derive(Clone, Default)]
pub struct Supervisor {
    pub exits: usize,
    restart_at: Option<Instant>,
}

impl Supervisor {
    /// Also starts a member that the test has stopped.
    pub fn poll(&mut self, server: &mut Server) {
        if let Some(status) = server.exit_status() {
            let is_failure = match server.program() {
                Program::Etcd => !status.success(),
                _ => status.code() == Some(1),
            };
            assert!(is_failure, "a member ended with {status}");
            // This only releases the child.
            server.kill();
            self.exits += 1;
            self.restart_at = Some(Instant::now() + RESTART_DELAY);
        }
        let is_due = self.restart_at.is_none_or(|time| time <= Instant::now());
        if is_due && server.process_id().is_none() {
            server.spawn();
        }
    }
}
