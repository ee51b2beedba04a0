//! Holders of short leases. Each keeps a lease alive for a while, abandons it, and waits until it
//! expires.
//!
//! After a grant or a renewal, the TTL counts from the moment that the request was sent. Until the
//! TTL has passed, no response may show that the lease or its key is gone.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use stele::proto::client::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest};
use tokio::time::sleep;
use tonic::Code;

use super::Shared;
use super::session::Session;
use crate::support::client::ROOT;
use crate::support::requests::{get_request, put_request};

pub const RENEWALS: &str = "lease renewals";
pub const EXPIRIES: &str = "expired leases";
pub const LAPSES: &str = "leases that were not renewed in time";

/// Long enough for a renewal to time out and be repeated.
const TTL_SECONDS: i64 = 3;

const RENEWAL_PAUSE: Duration = Duration::from_millis(400);

/// How often a holder checks whether its abandoned lease has expired.
const POLL: Duration = Duration::from_millis(100);

/// A lease with one key.
pub struct Lease {
    session: Session,
    id: i64,
    key: Bytes,
    promised: Instant,
}

/// Runs one holder. If `number` is even, the holder keeps one lease for the whole run.
pub(super) async fn hold(shared: Arc<Shared>, number: usize) -> Result<()> {
    while shared.goes_on_after(1).await {
        let changing = shared.gate.read().await;
        let mut lease = Lease::grant(&shared.urls, number).await?;
        drop(changing);
        let is_lasting = number.is_multiple_of(2);
        let mut renewals = if is_lasting { usize::MAX } else { number };
        while renewals > 0 && shared.goes_on_after(0).await {
            sleep(RENEWAL_PAUSE).await;
            if !lease.renew().await? {
                shared.count(LAPSES);
                break;
            }
            shared.count(RENEWALS);
            renewals -= 1;
        }
        lease.expire().await?;
        shared.count(EXPIRIES);
    }
    Ok(())
}

impl Lease {
    /// Grants a lease through the members with these URLs. `turn` selects the member to try first.
    pub async fn grant(urls: &[String], turn: usize) -> Result<Lease> {
        let mut session = Session::new(urls, ROOT, turn);
        loop {
            let promised = Instant::now() + Duration::from_secs(TTL_SECONDS as u64);
            let (id, ttl) = (0, TTL_SECONDS);
            let reply = session.attempt(LeaseGrantRequest { id, ttl }).await;
            let Some(reply) = reply.context("a grant")? else {
                continue;
            };
            ensure!(reply.ttl == ttl, "a wrong TTL: {reply:?}");
            let key = Bytes::from(format!("lease/{:x}", reply.id));
            match session.insist(put_request(&key, &key, reply.id)).await {
                Ok(_) => {
                    let id = reply.id;
                    return Ok(Lease {
                        session,
                        id,
                        key,
                        promised,
                    });
                }
                Err(status) if status.code() == Code::NotFound && Instant::now() >= promised => {}
                Err(status) => return Err(status).context("a put with a new lease"),
            }
        }
    }

    /// Returns false if the lease has ended because the renewal came too late.
    pub async fn renew(&mut self) -> Result<bool> {
        loop {
            let sent = Instant::now();
            let request = LeaseKeepAliveRequest { id: self.id };
            match self.session.attempt(request).await.context("a renewal")? {
                None => {}
                Some(reply) if reply.ttl == 0 => return self.ensure_is_due().map(|()| false),
                Some(reply) => {
                    ensure!(reply.ttl == TTL_SECONDS, "a wrong TTL: {reply:?}");
                    self.promised = sent + Duration::from_secs(TTL_SECONDS as u64);
                    return Ok(true);
                }
            }
        }
    }

    /// Waits until the lease's key is gone. There is no timeout here, because each new leader
    /// extends the lease. The caller must limit the wait.
    pub async fn expire(mut self) -> Result<()> {
        loop {
            let reply = self.session.insist(get_request(self.key.clone())).await;
            if reply.context("a read of a lease's key")?.kvs.is_empty() {
                return self.ensure_is_due();
            }
            sleep(POLL).await;
        }
    }

    fn ensure_is_due(&self) -> Result<()> {
        let early = self.promised.saturating_duration_since(Instant::now());
        ensure!(early.is_zero(), "lease {:x} ended {early:?} early", self.id);
        Ok(())
    }
}
