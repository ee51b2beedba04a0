//! An ordinary client's calls: the generated stub with gRPC's default limit of 4 MiB, a deadline,
//! and no retries. Every write and every reply goes into the journal.

use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use stele::proto::client::etcdserverpb::kv_client::KvClient;
use stele::proto::client::etcdserverpb::{PutRequest, TxnRequest, TxnResponse};
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::journal::Journal;
use super::scene::Scene;
use crate::keys::Keys;
use crate::record::{Outcome, Read, Request};
use crate::requests::{Responses, put_op};
use crate::support::operation::{Change, Intent};
use crate::support::requests::{get_request, op, put_if_unchanged, txn_request};

/// The default of etcdctl's `--command-timeout`.
pub const DEADLINE: Duration = Duration::from_secs(5);

pub struct OrdinaryClient<'a> {
    kv: KvClient<Channel>,
    journal: &'a Journal,
}

impl OrdinaryClient<'_> {
    pub fn new(scene: &Scene) -> OrdinaryClient<'_> {
        OrdinaryClient {
            kv: KvClient::new(scene.channel()),
            journal: &scene.journal,
        }
    }

    /// Returns the key's mod revision, or 0 if the key does not exist.
    pub async fn get(&mut self, key: Bytes) -> Result<i64> {
        let invoked = self.journal.now();
        let reply = with_deadline(self.kv.range(get_request(key.clone()))).await;
        let reply = reply.context("an ordinary get")?;
        let mod_revision = reply.kvs.first().map_or(0, |record| record.mod_revision);

        let request = Request::Read(Read {
            key,
            end: Bytes::new(),
            revision: None,
            is_serializable: false,
        });
        let outcome = Outcome::Shown {
            revision: reply.header.context("no header")?.revision,
            kvs: reply.kvs,
        };
        self.journal.add_call(request, invoked, outcome);
        Ok(mod_revision)
    }

    /// Puts the key if its mod revision is still `seen`.
    pub async fn swap(&mut self, key: Bytes, seen: i64, value: Bytes) -> Result<()> {
        let txn = put_if_unchanged(&key, seen, &value);
        let intent = Intent::Increment { key, seen, value };
        self.send(intent, txn).await?;
        Ok(())
    }

    /// Returns the revision of the change.
    pub async fn write(&mut self, change: Change) -> Result<i64> {
        let txn = txn_request([op(&change)]);
        let reply = self.send(Intent::Write(vec![change]), txn).await?;
        Ok(reply.header.context("no header")?.revision)
    }

    /// Puts all keys in one transaction, with `prev_kv`.
    pub async fn replace(&mut self, keys: Keys) -> Result<Responses> {
        let mut changes = Vec::new();
        let mut ops = Vec::new();
        for number in 0..keys.count {
            changes.push(Change::put(keys.key(number), keys.value(number), 0));
            ops.push(put_op(PutRequest {
                prev_kv: true,
                ..keys.put_request(number)
            }));
        }

        let reply = self.send(Intent::Write(changes), txn_request(ops)).await?;
        Responses::of(reply)
    }

    async fn send(&mut self, intent: Intent, txn: TxnRequest) -> Result<TxnResponse> {
        let invoked = self.journal.now();
        let reply = with_deadline(self.kv.txn(txn)).await;

        let outcome = match &reply {
            Ok(reply) => {
                let revision = reply.header.as_ref().context("no header")?.revision;
                match reply.succeeded {
                    true => Outcome::Wrote { revision },
                    false => Outcome::Unchanged { revision },
                }
            }
            Err(error) => Outcome::Unknown(error.to_string()),
        };
        let request = Request::Write(intent);
        self.journal.add_call(request, invoked, outcome);
        reply.context("an ordinary write")
    }
}

async fn with_deadline<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T> {
    let reply = tokio::time::timeout(DEADLINE, call).await?;
    Ok(reply?.into_inner())
}
