//! Records the remaining time of long leases.
//!
//! Without checkpoints, a new leader restarts every lease with its full TTL, so an abandoned lease
//! can last hours longer (LEA-30, LEA-32). A lease is due for a checkpoint five minutes after its
//! last renewal or checkpoint. etcd has checkpoints off by default.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::expire_leases::counting_term;
use super::next_round;
use crate::cluster::consensus::{Consensus, ProposeError};
use crate::state::lease::Lessor;
use crate::state::machine::CommandError;
use crate::state::machine::command::{LeaseCheckpoint, LeaseCheckpoints};

/// How often to look for leases that are due.
const INTERVAL: Duration = Duration::from_secs(1);

/// Limits a command to about 20 KB.
const LEASES_PER_COMMAND: usize = 1000;

/// Allows 16,000 checkpoints a second, or nearly five million leases every five minutes.
const COMMANDS_PER_ROUND: usize = 16;

/// Runs until consensus stops. Start it when clients are served, because it starts the countdowns.
pub(crate) async fn run(consensus: Consensus, lessor: Arc<Lessor>) {
    while next_round(&consensus, INTERVAL).await {
        for _ in 0..COMMANDS_PER_ROUND {
            let Some(term) = counting_term(&consensus, &lessor, Instant::now()) else {
                break;
            };
            let due = lessor.due_checkpoints(Instant::now(), LEASES_PER_COMMAND);
            if due.remaining.is_empty() {
                break;
            }
            let checkpoint = |(id, remaining_seconds)| LeaseCheckpoint {
                id,
                remaining_seconds,
            };
            let request = LeaseCheckpoints {
                checkpoints: due.remaining.into_iter().map(checkpoint).collect(),
                term,
                sequence: due.sequence,
            };
            match consensus.propose_first(request).await {
                Ok(()) | Err(ProposeError::Rejected(CommandError::LeaderChanged)) => {}
                Err(ProposeError::Stopped) => return,
                // The lessor reports these leases again when their next checkpoint is due.
                Err(error) => {
                    tracing::warn!(%error, "failed to checkpoint the remaining TTLs of leases");
                    break;
                }
            }
        }
    }
}
