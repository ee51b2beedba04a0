//! Checks that a deletion of very many keys is atomic under a crash.
//!
//! The server writes such a deletion in batches before the commit. A failpoint flushes some of them
//! and aborts. The next start must complete the deletion from the log, and end with the history of a
//! server that has not crashed.

use std::os::unix::process::ExitStatusExt as _;

use rustix::process::Signal;
use stele::proto::client::etcdserverpb::LeaseRevokeRequest;
use tonic::Status;

use crate::support::client::Client;
use crate::support::operation::Change;
use crate::support::process::{Program, Server, Settings};
use crate::support::read_back;
use crate::support::requests::{delete_request, op, txn_request};
use crate::support::settings::stride;

/// Puts per transaction.
const PUTS: usize = 100;

/// The crash follows this many earlier batches. A slice has three, so these hit its middle and its end.
const EARLIER_BATCHES: [i64; 2] = [0, 5];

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
#[cfg_attr(not(feature = "failpoints"), ignore = "needs failpoints")]
async fn a_deletion_of_many_keys_is_atomic() {
    crash_during_deletions(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "failpoints"), ignore = "needs failpoints")]
async fn revoking_a_lease_with_many_keys_is_atomic() {
    crash_during_deletions(true).await;
}

/// A call times out after 5 s and two election timeouts. With the default, that is too short for this
/// deletion by an unoptimised server on a busy machine.
fn settings() -> Settings {
    Settings::new(Program::Stele)
        .argument("--quota-backend-bytes=-1")
        .argument("--election-timeout=50000")
}

async fn crash_during_deletions(is_by_lease: bool) {
    let mut server = Server::start(settings()).await;
    let undisturbed = Server::start(settings()).await;
    for batches in EARLIER_BATCHES.into_iter().step_by(stride()) {
        let lease = if is_by_lease { batches + 1 } else { 0 };
        let set = KeySet { lease };
        set.put(&undisturbed.client()).await;
        set.delete(&undisturbed.client()).await.unwrap();

        let put_at = set.put(&server.client()).await;
        server.stop().await;
        server.spawn_with_failpoint(&format!("sweep_after_batch={batches}*off->return"));
        server.wait_until_ready().await.unwrap();
        let answer = set.delete(&server.client()).await;
        answer.expect_err("the deletion must reach the failpoint");
        let exit = server.wait_for_exit().await.unwrap();
        assert_eq!(exit.signal(), Some(Signal::ABORT.as_raw()));

        server.restart().await;
        let client = server.client();
        assert_eq!(client.count("key", 0).await, 0);
        assert_eq!(client.count("key", put_at).await, KEYS);
        assert!(read_back::leases(&client).await.unwrap().is_empty());
        let expected = read_back::hash(&undisturbed.client()).await.unwrap();
        assert_eq!(read_back::hash(&client).await.unwrap(), expected);
    }
}

impl KeySet {
    /// Puts every key and returns the last revision.
    async fn put(self, client: &Client) -> i64 {
        if self.lease != 0 {
            client.grant(self.lease, 24 * 3600).await;
        }
        let value = || vec![b'v'; VALUE_BYTES];
        let put = |key| op(&Change::put(format!("key/{key:07}"), value(), self.lease));
        let mut last = 0;
        for first in (0..KEYS).step_by(PUTS) {
            let txn = txn_request((first..first + PUTS).map(put));
            last = client.call(txn).await.unwrap().header.unwrap().revision;
        }
        last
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
}
