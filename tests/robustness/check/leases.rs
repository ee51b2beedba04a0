//! Checks that a lease never expires early, even across leader changes (etcd issue 15247), and
//! never comes back afterwards (etcd issue 20615).
//!
//! A renewal takes effect between its request and its response, so the TTL is counted from the
//! *request*. A lease counts as ended from the moment a client first observes its end. Both choices
//! give the server the benefit of the doubt.
//!
//! Renewals bypass the raft log. A partitioned leader may accept a few renewals before it notices
//! the partition. Also, etcd 3.7 renews without waiting for unapplied entries (FastLeaseKeepAlive,
//! on by default). For these reasons, a trial can be set to tolerate renewals for a short time
//! after a lease has ended.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::linear::{Cause, Found};
use crate::record::{Operation, Outcome, Request};
use crate::support::operation::{Change, Intent};

/// The history of one lease.
#[derive(Default)]
struct Lease<'a> {
    renewals: Vec<&'a Operation>,
    /// Keep-alives that did not find the lease.
    misses: Vec<&'a Operation>,
    /// Successful puts with this lease, and their revisions.
    puts: Vec<(&'a Operation, i64)>,
    revokes: Vec<&'a Operation>,
    /// The revision that deleted the lease's keys.
    end: Option<i64>,
}

/// Checks all leases. A renewal may still succeed for up to `tolerance` after its lease ended.
pub fn check(
    operations: &[Operation],
    found: &Found<'_>,
    tolerance: Duration,
) -> Result<usize, String> {
    let leases = gather(operations, found);
    for (id, lease) in &leases {
        let seen = lease.end.and_then(|revision| found.seen.first(revision));
        let described = |reason: String| format!("lease {id}: {reason}");
        lease.check_time(seen).map_err(described)?;
        lease.check_end(seen, tolerance).map_err(described)?;
    }
    Ok(leases.len())
}

/// Checks a list of leases that was read after all `operations`. Assumes that no lease has expired.
pub fn check_list(operations: &[Operation], listed: &BTreeSet<i64>) -> Result<(), String> {
    let (mut required, mut allowed) = (BTreeSet::new(), BTreeSet::new());
    for operation in operations {
        let is_acknowledged = match operation.outcome {
            Outcome::Refused(_) => continue,
            Outcome::Unknown(_) => false,
            _ => true,
        };
        match operation.request {
            Request::Write(Intent::Grant { lease }) => {
                allowed.insert(lease);
                required.extend(is_acknowledged.then_some(lease));
            }
            Request::Write(Intent::Revoke { lease }) => {
                required.remove(&lease);
                if is_acknowledged {
                    allowed.remove(&lease);
                }
            }
            _ => {}
        }
    }
    let (lost, extra) = (&required - listed, listed - &allowed);
    match lost.is_empty() && extra.is_empty() {
        true => Ok(()),
        false => Err(format!("lost leases: {lost:?}, extra leases: {extra:?}")),
    }
}

fn gather<'a>(operations: &'a [Operation], found: &Found<'_>) -> BTreeMap<i64, Lease<'a>> {
    let mut leases: BTreeMap<i64, Lease<'a>> = BTreeMap::new();
    for operation in operations {
        match (&operation.request, &operation.outcome) {
            (Request::Write(Intent::Grant { lease }), Outcome::Lives { .. }) => {
                leases.entry(*lease).or_default().renewals.push(operation);
            }
            (Request::KeepAlive { lease }, Outcome::Lives { ttl_seconds }) => {
                let lease = leases.entry(*lease).or_default();
                let list = if *ttl_seconds > 0 {
                    &mut lease.renewals
                } else {
                    &mut lease.misses
                };
                list.push(operation);
            }
            // Skip refused revokes: the lease was already gone.
            (Request::Write(Intent::Revoke { lease }), outcome)
                if !matches!(outcome, Outcome::Refused(_)) =>
            {
                leases.entry(*lease).or_default().revokes.push(operation);
            }
            (Request::Write(Intent::Write(changes)), Outcome::Wrote { revision }) => {
                for change in changes {
                    if let Change::Put { lease, .. } = change
                        && *lease != 0
                    {
                        let puts = &mut leases.entry(*lease).or_default().puts;
                        puts.push((operation, *revision));
                    }
                }
            }
            _ => {}
        }
    }
    for (revision, cause) in &found.causes {
        if let Cause::Expiry(lease)
        | Cause::Request(Operation {
            request: Request::Write(Intent::Revoke { lease }),
            ..
        }) = cause
        {
            leases.entry(*lease).or_default().end = Some(*revision);
        }
    }
    leases
}

impl Lease<'_> {
    /// Checks that the lease did not expire early. `seen` is when its end was first observed.
    fn check_time(&self, seen: Option<Duration>) -> Result<(), String> {
        if !self.revokes.is_empty() {
            return Ok(());
        }
        let misses = self.misses.iter().map(|miss| miss.returned);
        let Some(gone) = misses.chain(seen).min() else {
            return Ok(());
        };
        for renewal in &self.renewals {
            let Outcome::Lives { ttl_seconds } = renewal.outcome else {
                continue;
            };
            let seconds = u64::try_from(ttl_seconds).expect("a renewal has positive seconds");
            let until = renewal.invoked + Duration::from_secs(seconds);
            if gone < until {
                return Err(format!(
                    "it was gone at {gone:?} and should live until {until:?}: {renewal:?}"
                ));
            }
        }
        Ok(())
    }

    /// Checks that no renewal or put succeeded after the lease had ended.
    fn check_end(&self, seen: Option<Duration>, tolerance: Duration) -> Result<(), String> {
        let revoked = self
            .revokes
            .iter()
            .filter(|revoke| matches!(revoke.outcome, Outcome::Wrote { .. }))
            .map(|revoke| revoke.returned);
        let misses = self.misses.iter().map(|miss| miss.returned);
        let Some(gone) = revoked.chain(misses).chain(seen).min() else {
            return Ok(());
        };
        let renewals = self.renewals.iter();
        let late_renewal = renewals
            .copied()
            .find(|renewal| renewal.invoked > gone + tolerance);
        let puts = self.puts.iter().map(|(put, _)| *put);
        let late_put = puts.into_iter().find(|put| put.invoked > gone);
        if let Some(late) = late_renewal.or(late_put) {
            return Err(format!("it was gone at {gone:?}, then came {late:?}"));
        }
        let Some(end) = self.end else {
            return Ok(());
        };
        match self.puts.iter().find(|(_, revision)| *revision > end) {
            Some((put, _)) => Err(format!("its keys were deleted at {end}, then came {put:?}")),
            None => Ok(()),
        }
    }
}
