//! Puts new keys through each member, and remembers which cluster has acknowledged them.
//!
//! An interim cluster may have the ids of the original one. But if it was founded, it lacks the
//! first keys, and if it was restored, its revision has jumped. Each put tests for both.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::repair::keys::IN_TABLES;
use crate::support::client::{ATTEMPT, Client};
use crate::support::cluster::Cluster;
use crate::support::read_back::everything;
use crate::support::requests::put_if_unchanged;
use crate::support::wait::Wait;

/// Many clusters run at once, so the load is light.
const PAUSE: Duration = Duration::from_millis(250);

/// A restore from the archive adds at least this to the revision.
const REVISION_JUMP: i64 = 1_000_000_000;

#[derive(Debug, PartialEq)]
pub enum Acknowledged {
    ByOriginal { revision: i64 },
    ByInterim,
}

#[derive(Default)]
pub struct Ledger {
    /// The keys that the original cluster has acknowledged, with their revisions.
    pub writes: Vec<(Bytes, i64)>,
    pub interim_writes: usize,
}

#[derive(Default)]
pub struct Writers {
    tasks: JoinSet<()>,
    ledger: Arc<Mutex<Ledger>>,
}

impl Writers {
    /// Returns once some writes have been acknowledged.
    pub async fn start(cluster: &Cluster) -> Writers {
        let mut writers = Writers::default();
        for (number, server) in cluster.servers.iter().enumerate() {
            let ledger = writers.ledger.clone();
            writers.tasks.spawn(write(number, server.url(), ledger));
        }
        let wait = Wait::until("writes are acknowledged");
        while writers.ledger.lock().writes.len() < 5 {
            wait.again(()).await;
        }
        writers
    }

    pub async fn stop(mut self) -> Ledger {
        self.tasks.shutdown().await;
        std::mem::take(&mut self.ledger.lock())
    }
}

impl Ledger {
    /// Panics unless the member has each write of the original cluster, in its revision.
    pub async fn assert_kept(&self, client: &Client) {
        let wait = Wait::until("the keys are listed");
        let kvs = loop {
            match everything(client, 0).await {
                Ok((_, kvs)) => break kvs,
                Err(reason) => wait.again(reason).await,
            }
        };
        let found = BTreeMap::from_iter(kvs.iter().map(|kv| (&kv.key, kv)));
        for (key, revision) in &self.writes {
            let kept = found.get(key).map(|kv| (&kv.value, kv.mod_revision));
            assert_eq!(
                kept,
                Some((key, *revision)),
                "an acknowledged write is lost"
            );
        }
    }
}

/// Puts `key` once, with itself as the value.
pub async fn put(url: &str, key: &Bytes) -> Result<Acknowledged> {
    // Both branches put the key. The compare succeeds if the first keys are missing.
    let mut request = put_if_unchanged(key, 0, key);
    request.compare[0].key = IN_TABLES.key(0);
    request.failure = request.success.clone();
    let response = Client::new(url).timeout(ATTEMPT).call(request).await?;
    let revision = response.header.context("there is no header")?.revision;
    if response.succeeded || revision >= REVISION_JUMP {
        return Ok(Acknowledged::ByInterim);
    }
    Ok(Acknowledged::ByOriginal { revision })
}

async fn write(member: usize, url: String, ledger: Arc<Mutex<Ledger>>) {
    for number in 0_u64.. {
        let key = Bytes::from(format!("writer{member}/{number}"));
        match put(&url, &key).await {
            Ok(Acknowledged::ByOriginal { revision }) => ledger.lock().writes.push((key, revision)),
            Ok(Acknowledged::ByInterim) => ledger.lock().interim_writes += 1,
            // A failed put may or may not have taken effect.
            Err(_) => {}
        }
        sleep(PAUSE).await;
    }
}
