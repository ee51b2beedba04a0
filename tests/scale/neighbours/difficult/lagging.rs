//! Watchers that fall ever further behind, while more is written than the disk holds.
//!
//! Such a watcher may be cancelled as compacted. Until then its events must have no gap.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use crate::keys::Keys;
use crate::members::SCRATCH;
use crate::neighbours::client::DEADLINE;
use crate::neighbours::member::disk_mib;
use crate::neighbours::scene::Scene;
use crate::neighbours::watcher::{WatchStream, check_not_cancelled, prefix_request};

pub const QUOTA_MIB: u64 = 128;

/// One revision overwrites all of them.
const KEYS: Keys = Keys::new(SCRATCH, 96, 10_000);

/// The history has the writes of up to three rounds, which is less than half the quota.
const WRITES_PER_ROUND: usize = 18;
const ROUNDS: usize = 32;
const WRITES: usize = ROUNDS * WRITES_PER_ROUND;

const _: () = assert!((WRITES * KEYS.bytes()) as u64 > disk_mib(QUOTA_MIB) << 20);

/// A watcher reads 1 MB/s.
pub async fn slow_watcher(scene: &Scene) -> Result<()> {
    let mut watcher = Watcher::open(scene, false).await?;
    let read_slowly = async {
        watcher.read(Duration::from_millis(10)).await?;
        // The writes go on after a cancellation.
        std::future::pending().await
    };
    tokio::select! {
        failure = read_slowly => return failure,
        written = overwrite(scene) => written?,
    }
    watcher.finish().await
}

/// A watcher with `prev_kv` reads nothing until all is written.
pub async fn paused_watcher(scene: &Scene) -> Result<()> {
    let watcher = Watcher::open(scene, true).await?;
    overwrite(scene).await?;
    watcher.finish().await
}

/// Keeps pace with the compactions, so the history fits the quota on a machine of any speed.
async fn overwrite(scene: &Scene) -> Result<()> {
    let client = scene.unlimited_client().timeout(DEADLINE);
    for round in 0..ROUNDS {
        for _ in 0..WRITES_PER_ROUND {
            let written = KEYS.write(&client).await;
            written.with_context(|| format!("in round {round} of {ROUNDS}"))?;
        }
        scene.compactor.wait_for_next().await?;
    }
    Ok(())
}

struct Watcher {
    stream: WatchStream,
    events: usize,
    is_compacted: bool,
}

impl Watcher {
    async fn open(scene: &Scene, prev_kv: bool) -> Result<Watcher> {
        let stub = scene.unlimited_client().watch();
        let mut stream = WatchStream::open(stub, prefix_request(SCRATCH, prev_kv)).await?;
        let response = stream.receive().await?;
        ensure!(response.created, "the watcher was not created");
        Ok(Watcher {
            stream,
            events: 0,
            is_compacted: false,
        })
    }

    /// Reads up to the last event, or until the watcher is cancelled as compacted.
    async fn read(&mut self, pause_per_event: Duration) -> Result<()> {
        while !self.is_compacted && self.events < WRITES * KEYS.count {
            let response = self.stream.receive().await?;
            self.is_compacted = response.compact_revision > 0;
            if !self.is_compacted {
                check_not_cancelled(&response)?;
            }

            for event in &response.events {
                let record = event.kv.as_ref().context("no record")?;
                KEYS.check(self.events % KEYS.count, record)?;
                let version = (self.events / KEYS.count + 1) as i64;
                ensure!(record.version == version, "version {version} is missing");
                self.events += 1;
            }
            tokio::time::sleep(pause_per_event * response.events.len() as u32).await;
        }
        Ok(())
    }

    async fn finish(mut self) -> Result<()> {
        self.read(Duration::ZERO).await?;
        let all = WRITES * KEYS.count;
        println!("  the watcher got {} of {all} events", self.events);
        Ok(())
    }
}
