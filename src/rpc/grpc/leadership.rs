//! Ends the streams of clients that require a leader, once there is none (GEN-19).

use std::time::Duration;

use tokio::sync::watch;

use super::BoxFuture;
use crate::consensus::Consensus;

/// The leader counts as lost after this many election timeouts without one, so an
/// ordinary election ends no stream.
const CHECKS_WITHOUT_LEADER: u32 = 3;

pub(in crate::rpc) struct Leadership {
    is_lost: watch::Receiver<bool>,
}

impl Leadership {
    /// Spawns a task that checks for a leader until the value is dropped.
    pub(in crate::rpc) fn follow(consensus: Consensus, election_timeout: Duration) -> Leadership {
        let (sender, is_lost) = watch::channel(false);
        tokio::spawn(check(consensus, election_timeout, sender));
        Leadership { is_lost }
    }

    pub(super) fn lost(&self) -> BoxFuture<()> {
        let mut is_lost = self.is_lost.clone();
        Box::pin(async move {
            if is_lost.wait_for(|is_lost| *is_lost).await.is_err() {
                // The server is stopping, and ends the streams itself.
                std::future::pending::<()>().await;
            }
        })
    }
}

async fn check(consensus: Consensus, election_timeout: Duration, is_lost: watch::Sender<bool>) {
    let mut misses = 0;
    let mut interval = tokio::time::interval(election_timeout.max(Duration::from_millis(1)));
    loop {
        tokio::select! {
            _ = interval.tick() => {}
            () = is_lost.closed() => return,
        }
        misses = match consensus.status().leader {
            0 => misses + 1,
            _ => 0,
        };
        let lost_now = misses >= CHECKS_WITHOUT_LEADER;
        is_lost.send_if_modified(|is_lost| std::mem::replace(is_lost, lost_now) != lost_now);
    }
}
