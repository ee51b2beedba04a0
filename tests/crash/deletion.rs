//! Checks that a deletion of very many keys is atomic under kill -9.
//!
//! The server writes such a deletion in parts before it commits it. Parts left by a kill must not
//! be visible at any revision, and must not disturb a later deletion of the same keys.

use std::time::{Duration, Instant};

use rand::Rng;
use stele::proto::client::etcdserverpb::request_op::Request;
use stele::proto::client::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
    RangeRequest, RequestOp, TxnRequest,
};
use tokio::task::JoinSet;
use tonic::Status;

use crate::support::client::Clients;
use crate::support::process::{Server, Settings};
use crate::support::read_back;
use crate::support::settings::{random, seed, setting};

/// Puts per transaction.
const PUTS: usize = 100;
const WORKERS: usize = 8;

/// The keys of one round.
#[derive(Clone, Copy)]
struct Doomed {
    /// A multiple of [`PUTS`].
    keys: usize,
    value_bytes: usize,
    /// The lease to revoke, to which all keys are attached. With 0, a range is deleted instead.
    lease: i64,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_of_many_keys_is_whole_or_not_at_all() {
    kill_during_deletions(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_takes_all_of_its_many_keys_or_none() {
    kill_during_deletions(true).await;
}

async fn kill_during_deletions(is_by_lease: bool) {
    let rounds = setting("STELE_CRASH_DELETIONS", 3_i64);
    // By default, the deletion is too large for the server to stage in memory.
    let keys = setting("STELE_CRASH_DELETED_KEYS", 40_000_usize).next_multiple_of(PUTS);
    let value_bytes = setting("STELE_CRASH_DELETED_BYTES", 100);
    let mut random = random(seed("STELE_CRASH_SEED"));
    let settings = Settings::new(crate::subject()).argument("--quota-backend-bytes=-1");
    let mut server = Server::start(settings).await;
    // The current estimate of a deletion's duration.
    let mut kill_within = Duration::from_millis(100);
    let (mut answered, mut undone) = (0, 0);
    for round in 1..=rounds {
        let lease = if is_by_lease { round } else { 0 };
        let doomed = Doomed {
            keys,
            value_bytes,
            lease,
        };
        let clients = server.clients();
        let put_at = doomed.put(&clients).await;
        let hash = read_back::hash(&clients).await.unwrap();
        let began = Instant::now();
        let deletion = tokio::spawn(async move {
            let answer = doomed.delete(&clients).await;
            answer.map(|()| began.elapsed())
        });
        tokio::time::sleep(kill_within.mul_f64(random.random())).await;
        server.kill();
        let answer = deletion.await.unwrap();
        kill_within = answer.as_ref().copied().unwrap_or(2 * kill_within);
        server.restart().await;

        let clients = server.clients();
        let left = doomed.count(&clients, 0).await;
        assert!(
            left == 0 || (left == keys && answer.is_err()),
            "round {round}: {left} keys are left after {answer:?}"
        );
        doomed.check_lease(&clients, left).await;
        if left > 0 {
            assert_eq!(read_back::hash(&clients).await.unwrap(), hash);
            doomed.delete(&clients).await.unwrap();
            assert_eq!(doomed.count(&clients, 0).await, 0);
            doomed.check_lease(&clients, 0).await;
        }
        assert_eq!(doomed.count(&clients, put_at).await, keys, "round {round}");
        compact(&clients).await;
        answered += i64::from(answer.is_ok());
        undone += i64::from(left > 0);
    }
    println!("{rounds} deletions of {keys} keys: {answered} answered, {undone} not begun");
}

impl Doomed {
    /// Puts every key and returns the last revision.
    async fn put(self, clients: &Clients) -> i64 {
        if self.lease != 0 {
            let grant = LeaseGrantRequest {
                id: self.lease,
                ttl: 24 * 3600,
            };
            clients.lease.clone().lease_grant(grant).await.unwrap();
        }
        let mut puts = JoinSet::new();
        for worker in 0..WORKERS {
            let mut clients = clients.clone();
            puts.spawn(async move {
                let mut last = 0;
                for first in (worker * PUTS..self.keys).step_by(WORKERS * PUTS) {
                    let txn = TxnRequest {
                        success: (first..first + PUTS).map(|key| self.one_put(key)).collect(),
                        ..TxnRequest::default()
                    };
                    let answer = clients.kv.txn(txn).await.unwrap().into_inner();
                    last = answer.header.unwrap().revision;
                }
                last
            });
        }
        puts.join_all().await.into_iter().max().unwrap()
    }

    fn one_put(self, key: usize) -> RequestOp {
        RequestOp {
            request: Some(Request::RequestPut(PutRequest {
                key: format!("key/{key:07}").into(),
                value: vec![b'v'; self.value_bytes].into(),
                lease: self.lease,
                ..PutRequest::default()
            })),
        }
    }

    async fn delete(self, clients: &Clients) -> Result<(), Status> {
        if self.lease != 0 {
            let revoke = LeaseRevokeRequest { id: self.lease };
            clients.lease.clone().lease_revoke(revoke).await?;
            return Ok(());
        }
        let answer = clients.kv.clone().delete_range(all()).await?;
        assert_eq!(answer.get_ref().deleted as usize, self.keys);
        Ok(())
    }

    async fn count(self, clients: &Clients, revision: i64) -> usize {
        let request = RangeRequest {
            key: all().key,
            range_end: all().range_end,
            revision,
            count_only: true,
            ..RangeRequest::default()
        };
        let answer = clients.kv.clone().range(request).await.unwrap();
        usize::try_from(answer.get_ref().count).unwrap()
    }

    /// The lease must exist exactly as long as its keys do.
    async fn check_lease(self, clients: &Clients, left: usize) {
        if self.lease == 0 {
            return;
        }
        let is_there = read_back::leases(clients)
            .await
            .unwrap()
            .contains(&self.lease);
        assert_eq!(is_there, left > 0);
        let attached = read_back::keys_of(clients, self.lease).await.unwrap();
        assert_eq!(attached.len(), left);
    }
}

fn all() -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: "key/".into(),
        range_end: "key0".into(),
        ..DeleteRangeRequest::default()
    }
}

/// Compacts the history, so that many rounds fit on the disk.
async fn compact(clients: &Clients) {
    let (_, revision, _) = read_back::hash(clients).await.unwrap();
    let request = CompactionRequest {
        revision,
        physical: true,
    };
    clients.kv.clone().compact(request).await.unwrap();
}
