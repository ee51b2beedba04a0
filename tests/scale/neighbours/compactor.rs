//! Compacts as kube-apiserver does, up to the revision of its previous round, but every second.
//!
//! It does not wait for any watcher. A neighbour that needs some history pauses it, so that the
//! result does not depend on the speed of the machine.

use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Error, Result};
use stele::proto::client::etcdserverpb::CompactionRequest;
use tokio::sync::{Mutex, MutexGuard};

use crate::support::client::Client;
use crate::support::requests::get_request;
use crate::support::wait::Wait;

const INTERVAL: Duration = Duration::from_secs(1);

pub struct Compactor {
    client: Client,
    permit: Mutex<()>,
    revision: AtomicI64,
    count: AtomicUsize,
}

impl Compactor {
    pub fn new(client: Client) -> Compactor {
        Compactor {
            client,
            permit: Mutex::new(()),
            revision: AtomicI64::new(0),
            count: AtomicUsize::new(0),
        }
    }

    /// The highest revision in any compaction request, answered or not.
    pub fn revision(&self) -> i64 {
        self.revision.load(Ordering::SeqCst)
    }

    /// The number of finished compactions.
    pub fn count(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }

    pub async fn run_round(&self) -> Result<()> {
        let reply = self.client.call(get_request("revision")).await;
        // A failed round sleeps too, because the caller starts the next one at once.
        tokio::time::sleep(INTERVAL).await;
        let revision = reply?.header.context("no header")?.revision;

        let _permit = self.permit.lock().await;
        self.compact(revision).await
    }

    /// No round compacts until the guard is dropped.
    pub async fn pause(&self) -> MutexGuard<'_, ()> {
        self.permit.lock().await
    }

    /// Compacts at once, even during a pause, unless the revision is already compacted.
    pub async fn compact(&self, revision: i64) -> Result<()> {
        let earlier = self.revision.fetch_max(revision, Ordering::SeqCst);
        if revision <= earlier {
            return Ok(());
        }

        let request = CompactionRequest {
            revision,
            physical: true,
        };
        self.client.call(request).await?;
        self.count.fetch_add(1, Ordering::SeqCst);
        Ok(())
    }

    pub async fn wait_for_next(&self) -> Result<()> {
        let count = self.count();
        let wait = Wait::until("another compaction has finished");
        while self.count() == count {
            wait.try_again(count).await.map_err(Error::msg)?;
        }
        Ok(())
    }
}
