//! A client stops renewing 10,000 leases, so they all expire at about the same time.

use anyhow::{Error, Result, ensure};
use futures_util::future::try_join_all;

use crate::keys::Keys;
use crate::members::SCRATCH;
use crate::neighbours::ordinary::check_leases;
use crate::neighbours::scene::Scene;
use crate::requests::{nest, put_op};
use crate::support::client::keeper::Keeper;
use crate::support::wait::Wait;

/// Each key has its own lease.
const KEYS: Keys = Keys::new(SCRATCH, 10_000, 100);

/// Concurrent grants, so that they share round trips and syncs.
const BATCH: usize = 200;

/// Long enough to renew all leases on a busy machine.
const TTL_SECONDS: i64 = 15;

pub async fn mass_expiry(scene: &Scene) -> Result<()> {
    let client = scene.unlimited_client();
    let keeper = Keeper::start(std::slice::from_ref(&scene.url), 0, TTL_SECONDS);
    let mut granted = Vec::new();
    for first in (0..KEYS.count).step_by(BATCH) {
        let grants = (0..BATCH).map(|_| keeper.grant(&client));
        let leases = try_join_all(grants).await?;
        granted.extend_from_slice(&leases);

        let mut puts = Vec::new();
        for (number, lease) in (first..).zip(leases) {
            let keys = Keys { lease, ..KEYS };
            puts.push(put_op(keys.put_request(number)));
        }
        client.call(nest(puts)).await?;
    }

    // The last renewal gives all leases about the same deadline.
    check_leases(&keeper).await?;
    for lease in granted {
        keeper.release(lease);
    }
    let mut left = client.call(KEYS.count_request()).await?.count;
    ensure!(left == KEYS.count as i64, "only {left} keys are alive");

    let wait = Wait::until("all leases have expired").every_ms(500);
    while left > 0 {
        wait.try_again(left).await.map_err(Error::msg)?;
        left = client.call(KEYS.count_request()).await?.count;
    }
    Ok(())
}
