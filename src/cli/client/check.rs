//! `check cluster`: compares all replicated data of all members, whether they run stele or etcd.
//!
//! It downloads a snapshot from each member, because no other call returns all data and also works
//! on learners. While clients write, the snapshots are taken at slightly different moments. Keys
//! can still be compared at a common revision. A difference in other data is reported only if the
//! next round of snapshots shows it again. A member that is starting gets a short time to come up.

use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};

use clap::Subcommand;
use futures_util::future::try_join_all;

use super::check_move::MoveOptions;
use super::error::{CallError, CallErrorKind};
use super::save::{download, private_dir};
use super::{ClientOptions, Connector, Link, check_dials, convert, member_name, runtime};
use crate::cli::failure::{EXIT_ERROR, Failure};
use crate::formats::snapshot::{
    Comparison, DifferingItem, MemberSource, SnapshotFile, compare_members, parse_version,
};
use crate::limits::tasks;
use crate::proto::client::etcdserverpb::cluster_client::ClusterClient;
use crate::proto::client::etcdserverpb::maintenance_client::MaintenanceClient;
use crate::proto::client::etcdserverpb::{Member, MemberListRequest, StatusRequest};

/// How long to wait for members that are starting.
const START_LIMIT: Duration = Duration::from_secs(15);

/// Limit on rounds of snapshots. More than two rounds are needed only if a compaction happens
/// between the snapshots of one round.
const MAX_ROUNDS: usize = 5;

/// The pause between rounds, in which a member that lags a little catches up.
const PAUSE: Duration = Duration::from_millis(500);

/// Limit on the differences that are printed.
const MAX_SHOWN: usize = 20;

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum CheckTool {
    /// Compares the keys, leases, users, alarms and member lists of all members
    ///
    /// Downloads a snapshot from each member into TMPDIR. Exits with 1 if the members differ, or if
    /// one cannot dial another.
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
        let (members, outcome, failed_dials) = loop {
            let comparing = client.within_timeout(async |link, connector| {
                let members = list_members(link).await?;
                let outcome = compare_in_rounds(client, connector, &members).await?;
                let failed_dials = check_dials::failures(client, connector, &members).await;
                Ok((members, outcome, failed_dials))
            });
            let compared = tasks::block_on(&runtime()?, comparing);
            match compared {
                Err(error)
                    if error.kind == CallErrorKind::Unavailable && Instant::now() < deadline =>
                {
                    std::thread::sleep(PAUSE);
                }
                compared => break compared?,
            }
        };
        match outcome {
            Ok(_) if !failed_dials.is_empty() => {
                Err(Failure::new(EXIT_ERROR, failed_dials.join("\n")))
            }
            Ok((revision, salted)) => Ok(agreement(members.len(), revision, &salted)),
            Err(differences) => Err(Failure::new(EXIT_ERROR, report(&members, &differences))),
        }
    }
}

async fn list_members(link: Link) -> Result<Vec<Member>, CallError> {
    let request = MemberListRequest { linearizable: true };
    let response = ClusterClient::new(link).member_list(request).await;
    Ok(response?.into_inner().members)
}

/// Returns the revision at which the members agree and the users whose passwords were not compared,
/// or the differences that were confirmed.
async fn compare_in_rounds(
    client: &ClientOptions,
    connector: &Connector,
    members: &[Member],
) -> Result<Result<(i64, Vec<String>), Vec<DifferingItem>>, CallError> {
    let dir = private_dir()?;
    let mut earlier: Option<Vec<DifferingItem>> = None;
    for _ in 0..MAX_ROUNDS {
        let files = members.iter().map(|member| async {
            let file = snapshot_of(client, connector, member, dir.path()).await;
            file.map_err(|error| {
                error.context(format!("no snapshot of member {}", member_name(member)))
            })
        });
        let (files, sources): (Vec<_>, Vec<_>) = try_join_all(files).await?.into_iter().unzip();
        // Compare on another thread, so that this slow step does not delay the connection's
        // keep-alive pings.
        let comparing = tasks::spawn_blocking(move || compare_members(&files, &sources));
        let comparison = comparing.await.map_err(CallError::other)?;
        let (comparison, salted) = comparison.map_err(CallError::other)?;
        let Comparison {
            revision,
            keys,
            others,
        } = comparison;
        let is_settled = earlier.is_some() || others.is_empty();
        let is_lasting = |each: &&DifferingItem| {
            earlier
                .as_ref()
                .is_some_and(|earlier| earlier.contains(each))
        };
        let lasting: Vec<_> = keys
            .iter()
            .chain(others.iter().filter(is_lasting))
            .cloned()
            .collect();
        match revision {
            _ if is_settled && !lasting.is_empty() => return Ok(Err(lasting)),
            Some(revision) if is_settled => return Ok(Ok((revision, salted))),
            _ => earlier = Some(others),
        }
        tokio::time::sleep(PAUSE).await;
    }
    let reason = "the members' snapshots were compacted to different revisions";
    Err(format!("the keys were not compared, because {reason}; try again").into())
}

async fn snapshot_of(
    client: &ClientOptions,
    connector: &Connector,
    member: &Member,
    dir: &Path,
) -> Result<(SnapshotFile, MemberSource), CallError> {
    let path = dir.join(format!("{:x}", member.id));
    let mut outcome = Err(CallError::not_started());
    for url in &member.client_ur_ls {
        let saving = async |link| save(link, &path).await;
        outcome = client
            .call_member(connector, &client.url(url)?, saving)
            .await;
        if outcome.is_ok() {
            break;
        }
    }
    let source = outcome?;
    // Open the file on another thread, so that the other downloads continue.
    let opening = tasks::spawn_blocking(move || SnapshotFile::open(&path, true));
    let opened = opening.await.map_err(CallError::other)?;
    Ok((opened.map_err(CallError::other)?, source))
}

async fn member_source(link: Link) -> Result<MemberSource, CallError> {
    let mut maintenance = MaintenanceClient::new(link.clone());
    let status = maintenance.status(StatusRequest {}).await;
    let status = status?.into_inner();
    if parse_version(&status.version)?.release() >= (3, 6) {
        return Ok(MemberSource::File);
    }
    if status.is_learner {
        return Ok(MemberSource::Unknown);
    }
    let members = list_members(link).await?;
    Ok(MemberSource::Served(members.iter().map(convert).collect()))
}

async fn save(link: Link, path: &Path) -> Result<MemberSource, CallError> {
    let file = File::create(path).map_err(|error| format!("{}: {error}", path.display()))?;
    download(link.clone(), file, None).await?;
    member_source(link).await
}

fn agreement(members: usize, revision: i64, salted: &[String]) -> String {
    let mut text = format!("the {members} members have the same data at revision {revision}\n");
    if !salted.is_empty() {
        text += &format!(
            "not compared: the passwords of {}, because each member has its own salt, as after \
             etcd 3.4; set them again to make them comparable\n",
            salted.join(", ")
        );
    }
    text
}

fn report(members: &[Member], differences: &[DifferingItem]) -> String {
    let mut text = "the members' data differ".to_owned();
    for difference in differences.iter().take(MAX_SHOWN) {
        text += &format!("\n{}", difference.item);
        for (member, value) in members.iter().zip(&difference.values) {
            let value = value.as_deref().unwrap_or("missing");
            text += &format!("\n  {}: {value}", member_name(member));
        }
    }
    if differences.len() > MAX_SHOWN {
        text += &format!("\nand {} more", differences.len() - MAX_SHOWN);
    }
    text
}
