//! Checks that a deletion of very many keys is atomic under kill -9.
//!
//! The server writes such a deletion in parts before the commit. If it is killed in between, the
//! parts already written must not be visible at any revision, and must not disturb a later deletion
//! of the same keys.

use std::time::{Duration, Instant};

use rand::Rng;
use stele::proto::client::etcdserverpb::LeaseRevokeRequest;
use tokio::task::JoinSet;
use tonic::Status;

use crate::plan::{Plan, first_seed};
use crate::support::client::Client;
use crate::support::operation::Change;
use crate::support::process::{Server, Settings};
use crate::support::read_back;
use crate::support::requests::{delete_request, op, txn_request};
use crate::support::settings::random;

/// Puts per transaction.
const PUTS: usize = 100;
const WORKERS: usize = 8;
const ROUNDS: i64 = 3;

/// Too many for the server to stage their deletion in memory. A multiple of [`PUTS`].
const KEYS: usize = 40_000;
const VALUE_BYTES: usize = 100;

/// The keys of one round.
#[derive(Clone, Copy)]
struct KeySet {
    /// The lease to which all keys are attached. Revoking it deletes them. If this is 0, a
    /// DeleteRange deletes the keys instead.
    lease: i64,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_of_many_keys_is_atomic() {
    kill_during_deletions(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoking_a_lease_with_many_keys_is_atomic() {
    kill_during_deletions(true).await;
}

async fn kill_during_deletions(is_by_lease: bool) {
    let plan = Plan::new(first_seed());
    let mut random = random(plan.seed);
    let settings = Settings::new(plan.programs[0]).argument("--quota-backend-bytes=-1");
    let mut server = Server::start(settings).await;
    // The current estimate of a deletion's duration.
    let mut kill_within = Duration::from_millis(100);
    let (mut answered, mut undone) = (0, 0);
    for round in 1..=ROUNDS {
        let lease = if is_by_lease { round } else { 0 };
        let set = KeySet { lease };
        let client = server.client();
        let put_at = set.put(&client).await;
        let hash = read_back::hash(&client).await.unwrap();
        let began = Instant::now();
        let deletion = tokio::spawn(async move {
            let answer = set.delete(&client).await;
            answer.map(|()| began.elapsed())
        });
        tokio::time::sleep(kill_within.mul_f64(random.random())).await;
        server.kill();
        let answer = deletion.await.unwrap();
        kill_within = answer.as_ref().copied().unwrap_or(2 * kill_within);
        server.restart().await;

        let client = server.client();
        let left = client.count("key", 0).await;
        assert!(
            left == 0 || (left == KEYS && answer.is_err()),
            "round {round}: {left} keys are left after {answer:?}"
        );
        set.check_lease(&client, left).await;
        if left > 0 {
            assert_eq!(read_back::hash(&client).await.unwrap(), hash);
            set.delete(&client).await.unwrap();
            assert_eq!(client.count("key", 0).await, 0);
            set.check_lease(&client, 0).await;
        }
        assert_eq!(client.count("key", put_at).await, KEYS, "round {round}");
        // Compact, so that many rounds fit on the disk.
        client.compact(put_at + 1).await;
        answered += i64::from(answer.is_ok());
        undone += i64::from(left > 0);
    }
    println!("{ROUNDS} deletions of {KEYS} keys: {answered} answered, {undone} not begun");
}

impl KeySet {
    /// Puts every key and returns the last revision.
    async fn put(self, client: &Client) -> i64 {
        if self.lease != 0 {
            client.grant(self.lease, 24 * 3600).await;
        }
        let mut puts = JoinSet::new();
        for worker in 0..WORKERS {
            let client = client.clone();
            puts.spawn(async move {
                let mut last = 0;
                for first in (worker * PUTS..KEYS).step_by(WORKERS * PUTS) {
                    let value = || vec![b'v'; VALUE_BYTES];
                    let put = |key| op(&Change::put(format!("key/{key:07}"), value(), self.lease));
                    let txn = txn_request((first..first + PUTS).map(put));
                    let answer = client.call(txn).await.unwrap();
                    last = answer.header.unwrap().revision;
                }
                last
            });
        }
        puts.join_all().await.into_iter().max().unwrap()
    }

    async fn delete(self, client: &Client) -> Result<(), Status> {
        if self.lease != 0 {
            let revoke = LeaseRevokeRequest { id: self.lease };
            client.call(revoke).await?;
            return Ok(());
        }
        let request = delete_request(&"key/".into(), &"key0".into());
        let answer = client.call(request).await?;
        assert_eq!(answer.deleted as usize, KEYS);
        Ok(())
    }

    /// The lease must exist exactly as long as its keys do.
    async fn check_lease(self, client: &Client, left: usize) {
        if self.lease == 0 {
            return;
        }
        let is_there = read_back::leases(client)
            .await
            .unwrap()
            .contains(&self.lease);
        assert_eq!(is_there, left > 0);
        let attached = read_back::keys_of(client, self.lease).await.unwrap();
        assert_eq!(attached.len(), left);
    }
}
