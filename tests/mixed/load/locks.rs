//! Clients that contend for one lock, and check that no two of them hold it at a time.
//!
//! Each attempt to take the lock uses a fresh lease, and revokes it at the end. This keeps a call
//! that has timed out from taking or releasing the lock later.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use stele::proto::client::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};
use stele::proto::client::v3lockpb::{LockRequest, UnlockRequest};
use tonic::Code;

use super::Shared;
use super::session::Session;
use crate::support::client::ROOT;

pub const LOCKS: &str = "locks";

/// Far longer than an attempt takes, so that no lock is lost by expiry.
const TTL_SECONDS: i64 = 120;

/// Long enough for the other clients to arrive while the lock is held.
const HOLD: Duration = Duration::from_millis(60);

pub async fn contend(shared: Arc<Shared>, number: usize) -> Result<()> {
    let mut session = Session::new(&shared.urls, ROOT, number);
    while shared.goes_on_after(3).await {
        let _changing = shared.gate.read().await;
        let (id, ttl) = (0, TTL_SECONDS);
        let lease = session.insist(LeaseGrantRequest { id, ttl }).await;
        let lease = lease.context("a grant for a lock")?.id;
        let name = "lock".into();
        let locked = session.attempt(LockRequest { name, lease }).await;
        if let Some(locked) = locked.context("a lock")? {
            let is_held = shared.is_locked.swap(true, Ordering::SeqCst);
            ensure!(!is_held, "two clients hold the lock: {locked:?}");
            tokio::time::sleep(HOLD).await;
            shared.is_locked.store(false, Ordering::SeqCst);
            shared.count(LOCKS);
            let unlocked = session.insist(UnlockRequest { key: locked.key }).await;
            unlocked.context("an unlock")?;
        }
        match session.insist(LeaseRevokeRequest { id: lease }).await {
            // The lease is not found if `insist` repeats a revocation that has taken effect.
            Err(status) if status.code() != Code::NotFound => {
                return Err(status).context("a revocation for a lock");
            }
            _ => {}
        }
    }
    Ok(())
}
