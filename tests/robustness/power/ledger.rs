//! The writes of a power test, and the check that a member has all acknowledged ones.
//!
//! Each write is a transaction of two puts. One overwrites a *slot* with a value of any size, so
//! the store stays small and produces garbage. The other adds a small *receipt* under a new key, so
//! a later write cannot hide the loss of this one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Error, Result, ensure};
use bytes::Bytes;
use parking_lot::Mutex;
use rand::Rng as _;
use rand::rngs::StdRng;
use stele::proto::client::etcdserverpb::CompactionRequest;
use tonic::Status;

use crate::support::client::Client;
use crate::support::operation::Change;
use crate::support::read_back;
use crate::support::requests::{op, txn_request};
use crate::support::settings::pick;
use crate::support::wait::PAUSE;

/// Just under the default limit of a request.
pub const MAX_VALUE_BYTES: usize = 1_500_000;

const SLOTS: usize = 8;

pub struct Ledger {
    /// Values are slices of these random bytes, so they do not compress.
    noise: Bytes,
    next_number: AtomicUsize,
    /// The revision of each write that was acknowledged or read, by its number.
    promised: Mutex<BTreeMap<usize, i64>>,
}

impl Ledger {
    pub fn new(random: &mut StdRng) -> Arc<Ledger> {
        let mut noise = vec![0; 2 * MAX_VALUE_BYTES];
        random.fill(&mut noise[..]);
        Arc::new(Ledger {
            noise: noise.into(),
            next_number: AtomicUsize::new(0),
            promised: Mutex::default(),
        })
    }

    pub fn writes(&self) -> usize {
        self.promised.lock().len()
    }

    /// Writes and compacts until it is cancelled. Each value is below one of the `limits`, in bytes.
    /// The `pause` follows each write.
    pub async fn load(
        self: Arc<Self>,
        client: Client,
        limits: &[usize],
        pause: Duration,
        mut random: StdRng,
    ) {
        loop {
            let limit = pick(&mut random, limits);
            let outcome = match self.write(&client, random.random_range(0..limit)).await {
                Ok(revision) if random.random_ratio(1, 40) => {
                    let physical = false;
                    let compaction = CompactionRequest { revision, physical };
                    client.call(compaction).await.map(drop)
                }
                written => written.map(drop),
            };
            // Calls fail during an election and after a cut.
            if outcome.is_err() {
                tokio::time::sleep(PAUSE).await;
            } else if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
        }
    }

    /// Returns the write's revision.
    pub async fn write(&self, client: &Client, bytes: usize) -> Result<i64, Status> {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let puts = [
            (
                format!("slot/{}", number % SLOTS),
                self.value(number, bytes),
            ),
            (format!("receipt/{number}"), bytes.to_string().into()),
        ];
        let puts = puts.map(|(key, value)| op(&Change::put(key, value, 0)));
        let response = client.call(txn_request(puts)).await?;
        let revision = response.header.expect("always sent").revision;
        self.promised.lock().insert(number, revision);
        Ok(revision)
    }

    /// Requires every promised receipt, and in each slot the value of its last receipt.
    pub async fn check(&self, client: &Client) -> Result<()> {
        let (_, mut kvs) = read_back::everything(client, 0).await.map_err(Error::msg)?;
        kvs.sort_by_key(|kv| kv.mod_revision);
        let mut receipts = BTreeMap::new();
        let (mut slots, mut expected) = (BTreeMap::new(), BTreeMap::new());
        for kv in kvs {
            let key = str::from_utf8(&kv.key)?;
            if let Some(slot) = key.strip_prefix("slot/") {
                slots.insert(slot.parse::<usize>()?, (kv.mod_revision, kv.value));
            } else if let Some(number) = key.strip_prefix("receipt/") {
                let number: usize = number.parse()?;
                let value = self.value(number, str::from_utf8(&kv.value)?.parse()?);
                expected.insert(number % SLOTS, (kv.mod_revision, value));
                receipts.insert(number, kv.mod_revision);
            }
        }
        let mut promised = self.promised.lock();
        let is_lost = |(number, revision): &(&usize, &i64)| receipts.get(number) != Some(revision);
        let (lost, all) = (promised.iter().filter(is_lost).count(), promised.len());
        ensure!(lost == 0, "{lost} of {all} acknowledged writes are lost");
        ensure!(slots == expected, "a slot differs from its last receipt");
        *promised = receipts;
        Ok(())
    }

    fn value(&self, number: usize, bytes: usize) -> Bytes {
        self.noise.slice(number % MAX_VALUE_BYTES..).slice(..bytes)
    }
}
