//! `lease keep-alive`: renews a lease three times per TTL, and reconnects after an error.
//!
//! Like etcdctl, it also ends if no renewal succeeds for a whole TTL, because a script must then
//! assume that the lease is lost.

use std::cell::Cell;
use std::time::Duration;

use futures_util::stream;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::output;
use crate::cli::client::{CallError, ClientOptions, Link, runtime};
use crate::cli::failure::Failure;
use crate::cli::print::printable;
use crate::cli::write_stdout;
use crate::proto::client::etcdserverpb::lease_client::LeaseClient;
use crate::proto::client::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};

pub(super) fn once(client: &ClientOptions, id: i64, is_json: bool) -> Result<String, Failure> {
    let renewal = client.call(async |link| renew(link, id).await)?;
    let renewal =
        renewal.ok_or_else(|| CallError::other("etcdserver: requested lease not found"))?;
    Ok(output::renewed(&renewal, is_json))
}

/// Runs until the lease ends, or the reader closes the pipe.
pub(super) fn until_ended(
    client: &ClientOptions,
    id: i64,
    is_json: bool,
) -> Result<String, Failure> {
    // An error of the first renewal ends the command, because the options may be wrong.
    let first = client.call(async |link| renew(link, id).await)?;
    if let Some(first) = first
        && write_stdout(output::renewed(&first, is_json).as_bytes())?
    {
        let renewer = LeaseRenewer {
            id,
            is_json,
            ttl: Duration::from_secs(first.ttl.unsigned_abs()),
            renewed_at: Cell::new(Instant::now()),
        };
        runtime()?.block_on(renewer.run(client))?;
    }
    Ok(output::ended(id, is_json))
}

struct LeaseRenewer {
    id: i64,
    is_json: bool,
    ttl: Duration,
    renewed_at: Cell<Instant>,
}

impl LeaseRenewer {
    async fn run(&self, client: &ClientOptions) -> Result<(), Failure> {
        let has_begun = Cell::new(true);
        let last_error = Cell::new(String::new());
        let report = |error: &CallError| {
            let text = printable(error.to_string().as_bytes());
            if last_error.replace(text.clone()) != text {
                eprintln!("{text}; reconnecting");
            }
        };
        let work = async |link| self.renew_repeatedly(link).await;
        tokio::select! {
            outcome = client.reconnecting(&has_begun, report, work) => outcome??,
            () = self.expiry() => eprintln!("Warning: no renewal succeeded within the lease's TTL."),
        }
        Ok(())
    }

    /// The inner error is one of stdout, which a new connection would not cure.
    async fn renew_repeatedly(&self, link: Link) -> Result<std::io::Result<()>, CallError> {
        // After the pause and an unanswered renewal, a third of the TTL is left for another member.
        let interval = self.ttl / 3;
        loop {
            sleep_until(self.renewed_at.get() + interval).await;
            let answer = timeout(interval, renew(link.clone(), self.id)).await;
            let answer = answer.map_err(|_| CallError::other("the renewal timed out"))?;
            let Some(renewal) = answer? else {
                return Ok(Ok(()));
            };
            self.renewed_at.set(Instant::now());
            match write_stdout(output::renewed(&renewal, self.is_json).as_bytes()) {
                Ok(true) => {}
                outcome => return Ok(outcome.map(drop)),
            }
        }
    }

    async fn expiry(&self) {
        while let Some(remaining) = self.ttl.checked_sub(self.renewed_at.get().elapsed()) {
            sleep(remaining).await;
        }
    }
}

/// Returns `None` if the lease does not exist.
async fn renew(link: Link, id: i64) -> Result<Option<LeaseKeepAliveResponse>, CallError> {
    let requests = stream::iter([LeaseKeepAliveRequest { id }]);
    let responses = LeaseClient::new(link).lease_keep_alive(requests).await?;
    match responses.into_inner().message().await? {
        Some(response) if response.ttl > 0 => Ok(Some(response)),
        Some(_) => Ok(None),
        None => Err(CallError::other("the server has ended the stream")),
    }
}
