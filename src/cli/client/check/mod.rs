//! `check cluster`: compares the replicated data of all members, whether they run stele or etcd.
//!
//! ```text
//! find each member ──> small stores ──> snapshots, and calls for the current keys: compares everything
//!                 └──> large stores ──> calls: stores nothing, and says what it did not compare
//! ```
//!
//! [`snapshots`] and [`calls`] are the two ways to compare, and both give a [`verdict`]. [`dials`] then
//! checks the members' connections. A member that is starting gets a short time to come up.

mod calls;
mod dials;
mod keys;
mod snapshots;
mod tables;
mod verdict;

use std::time::{Duration, Instant};

use clap::Subcommand;
use futures_util::future::try_join_all;

use self::snapshots::NotCompared;
use super::check_move::MoveOptions;
use super::error::{CallError, CallErrorKind};
use super::member::{FoundMember, member_name};
use super::{ClientOptions, Connector, Link, runtime};
use crate::cli::failure::{EXIT_ERROR, Failure};
use crate::limits::tasks;
use crate::proto::client::etcdserverpb::cluster_client::ClusterClient;
use crate::proto::client::etcdserverpb::{Member, MemberListRequest};

/// How long to wait for members that are starting.
const START_LIMIT: Duration = Duration::from_secs(15);

/// Limit on the attempts to compare the keys. An attempt fails only if it meets a compaction.
const MAX_ROUNDS: usize = 5;

/// The pause between rounds, in which a member that lags a little catches up.
const PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum CheckTool {
    /// Compares the keys, leases, users, alarms and member lists of all members
    ///
    /// Reads the current keys of each member, and names those that differ. It also downloads a
    /// snapshot from each member into TMPDIR. For a large store, or if TMPDIR lacks room, it stores
    /// nothing: it compares hashes and lists, and says what it did not compare.
    /// Exits with 1 if the members differ, or if one cannot dial another.
    Cluster(ClientOptions),
    /// Checks whether a running cluster of etcd can move to stele; changes nothing
    ///
    /// Prints one line of pass, warn or fail for each check, with the remedy. Exits with 1 if a
    /// check fails. Downloads a snapshot into TMPDIR and imports it there. On a member's machine,
    /// and as root or etcd's user, it also checks that member's options, certificates and disk, and
    /// dials its peers.
    Move(MoveOptions),
}

impl CheckTool {
    /// Returns the text to print if the members have the same data.
    pub(in crate::cli) fn run(&self) -> Result<String, Failure> {
        let client = match self {
            CheckTool::Cluster(client) => client,
            CheckTool::Move(options) => return options.run(),
        };

        let limit = client.command_timeout.unwrap_or(START_LIMIT);
        let deadline = Instant::now() + limit.min(START_LIMIT);
        loop {
            let attempt = async |link, connector: &_| check(client, connector, link).await;
            match tasks::block_on(&runtime()?, client.within_timeout(attempt)) {
                Err(error)
                    if error.kind == CallErrorKind::Unavailable && Instant::now() < deadline =>
                {
                    std::thread::sleep(PAUSE);
                }
                outcome => return outcome?,
            }
        }
    }
}

/// The outer error means that the check could not be made, and the inner one that it has failed.
async fn check(
    client: &ClientOptions,
    connector: &Connector,
    link: Link,
) -> Result<Result<String, Failure>, CallError> {
    let listed = list_members(link).await?;
    let finding = listed.iter().map(async |member| {
        let found = FoundMember::find(client, connector, member, &listed).await;
        found.map_err(|error| no_snapshot(member, error))
    });
    let mut members = try_join_all(finding).await?;

    let verdict = match snapshots::compare(&members).await {
        Ok(verdict) => calls::compare_current_keys(client, &mut members, verdict).await?,
        Err(NotCompared::NoRoom(reason)) => {
            calls::compare_all(client, &mut members, &reason).await?
        }
        Err(NotCompared::Failed(error)) => return Err(error),
    };
    let agreement = match verdict.report(&listed) {
        Ok(agreement) => agreement,
        Err(differences) => return Ok(Err(Failure::new(EXIT_ERROR, differences))),
    };

    let failed_dials = dials::failures(&members).await;
    if !failed_dials.is_empty() {
        return Ok(Err(Failure::new(EXIT_ERROR, failed_dials.join("\n"))));
    }
    Ok(Ok(agreement))
}

async fn list_members(link: Link) -> Result<Vec<Member>, CallError> {
    let request = MemberListRequest { linearizable: true };
    let response = ClusterClient::new(link).member_list(request).await;
    Ok(response?.into_inner().members)
}

fn no_snapshot(member: &Member, error: CallError) -> CallError {
    error.context(format!("no snapshot of member {}", member_name(member)))
}
