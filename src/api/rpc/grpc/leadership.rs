//! Ends `require-leader` streams when this member loses its leader (GEN-19).

use std::pin::pin;
use std::time::Duration;

use futures_util::future::select;
use tokio::sync::watch;

use super::BoxFuture;
use crate::cluster::consensus::Consensus;

/// The leader counts as lost after this many election timeouts without one, so that streams survive
/// an ordinary election.
const CHECKS_WITHOUT_LEADER: u32 = 3;

pub(in crate::api::rpc) struct Leadership {
    is_lost: watch::Receiver<bool>,
}

impl Leadership {
    /// Spawns a task that checks for a leader periodically, until the returned value is dropped.
    pub(in crate::api::rpc) fn follow(
        consensus: Consensus,
        election_timeout: Duration,
    ) -> Leadership {
        let (sender, is_lost) = watch::channel(false);
        let mut interval = tokio::time::interval(election_timeout.max(Duration::from_millis(1)));
        tokio::spawn(async move {
            let follow = async {
                let mut misses = 0;
                loop {
                    interval.tick().await;
                    misses = if consensus.status().leader == 0 {
                        misses + 1
                    } else {
                        0
                    };
                    if misses >= CHECKS_WITHOUT_LEADER {
                        sender.send_replace(true);
                        // Clear the flag as soon as there is a leader. If it stayed set until the
                        // next tick, streams opened in between would be ended.
                        consensus.leader_changed(0).await;
                        sender.send_replace(false);
                        misses = 0;
                    }
                }
            };
            select(pin!(follow), pin!(sender.closed())).await;
        });
        Leadership { is_lost }
    }

    pub(super) fn lost(&self) -> BoxFuture<()> {
        let mut is_lost = self.is_lost.clone();
        Box::pin(async move {
            if is_lost.wait_for(|is_lost| *is_lost).await.is_err() {
                // The server is stopping. Never resolve, because shutdown ends the streams.
                std::future::pending::<()>().await;
            }
        })
    }
}
