//! The writers, which record each acknowledged write, and the compactor.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use stele::proto::client::etcdserverpb::CompactionRequest;
use tonic::Code;

use super::Shared;
use super::session::Session;
use crate::support::client::ROOT;
use crate::support::history::History;
use crate::support::operation::Change;
use crate::support::requests::{op, put_request, txn_request};

/// The writers' user. It is not root, so every member checks its permission for each write.
pub const WRITER: &str = "writer";

pub const COMPACTIONS: &str = "compactions";

const KEYS_PER_WRITER: u64 = 10;

/// A put that a member has acknowledged. Its value is unique.
#[derive(Debug)]
pub struct Acknowledged {
    revision: i64,
    key: Bytes,
    value: Bytes,
}

impl Acknowledged {
    pub fn assert_in(&self, history: &History) {
        let found = history.get(&self.key, self.revision);
        let is_it =
            found.is_some_and(|kv| (kv.mod_revision, &kv.value) == (self.revision, &self.value));
        assert!(is_it, "{self:?} is lost; the history has {found:?}");
    }
}

/// Puts the writer's own keys in turn. Every third put is in a txn that also deletes a key.
pub async fn write(shared: Arc<Shared>, number: usize) -> Result<()> {
    let mut session = Session::new(&shared.urls, WRITER, number);
    let key_of = |step: u64| Bytes::from(format!("w/{number}/{}", step % KEYS_PER_WRITER));
    let mut step = 0;
    while shared.goes_on_after(1).await {
        step += 1;
        let (key, value) = (key_of(step), Bytes::from(format!("{number}.{step}")));
        let _changing = shared.gate.read().await;
        let header = if step % 3 == 0 {
            let put = op(&Change::put(key.clone(), value.clone(), 0));
            let delete = op(&Change::delete(key_of(step + 1), ""));
            let reply = session.attempt(txn_request([put, delete])).await;
            reply.context("a txn")?.map(|reply| reply.header)
        } else {
            let reply = session.attempt(put_request(&key, &value, 0)).await;
            reply.context("a put")?.map(|reply| reply.header)
        };
        let Some(header) = header else {
            shared.count("writes without a response");
            continue;
        };
        shared.outage.lock().end();
        shared.count("writes");
        shared.acknowledged.lock().push(Acknowledged {
            revision: header.context("a write without a header")?.revision,
            key,
            value,
        });
    }
    Ok(())
}

/// Compacts periodically, but only the revisions that every watcher has received.
pub async fn compact(shared: Arc<Shared>) -> Result<()> {
    let mut session = Session::new(&shared.urls, ROOT, 0);
    while shared.goes_on_after(30).await {
        let _changing = shared.gate.read().await;
        let request = CompactionRequest {
            revision: shared.watched_by_all(),
            physical: false,
        };
        match session.insist(request).await {
            Ok(_) => shared.count(COMPACTIONS),
            // The revision is already compacted: an earlier attempt has succeeded, or the slowest
            // watcher has not advanced since the last compaction.
            Err(status) if status.code() == Code::OutOfRange => {
                shared.count("repeated compactions");
            }
            Err(status) => return Err(status).context("a compaction"),
        }
        session.move_on();
    }
    Ok(())
}
