//! What a member does if it cannot start on its store or its log.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::sleep;
use tracing::error;

use super::fetching::Fetcher;
use super::records::{self, KnownPeers, Repaired};
use super::{REPLACE_BY_HAND, ROUND, blocking};
use crate::cluster::consensus::ConsensusStartError;
use crate::config::{Config, Discovery, FirstStart};
use crate::formats::wal;
use crate::metrics;
use crate::node::StartError;
use crate::node::auto::{self, Former};
use crate::node::discovery::first_start;
use crate::node::opening::loading::{FirstState, refused};
use crate::state::machine::members::Identity;
use crate::state::storage::data_dir::{DataDir, Note};
use crate::state::storage::{Engine, OpenError, Settings, remove_dir};

/// A member that waits verifies its own store this often, in case the error was a passing one.
const RECHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The text of an error, without the advice for a caller that cannot repair.
pub(in crate::node) fn finding(error: &StartError) -> String {
    match error {
        StartError::Consensus(ConsensusStartError::Log(error)) => error.finding(),
        StartError::Open(OpenError::Refused { path, problem }) => {
            format!("{}: {problem}", path.display())
        }
        _ => error.to_string(),
    }
}

/// Returns when it is worth opening the store again.
pub(in crate::node) async fn fetch_store(
    config: &Config,
    dir: &Arc<DataDir>,
    finding: &str,
) -> Result<(), StartError> {
    let Some(identity) = owner_of_log(config, dir) else {
        return Err(refusal(dir, finding, &salvage(dir)));
    };
    let peers = peers_for_repair(config, dir, finding).await?;
    records::check_limit(&dir.notes(), config.private().max_repairs)
        .map_err(|limit| refusal(dir, finding, &limit))?;
    announce(finding);
    remove_dir(&dir.incoming_dir()).map_err(StartError::Transfer)?;
    let (mut fetcher, mut verified_at) = (Fetcher::new(config, dir, identity), Instant::now());
    while !dir.repaired_dir().exists() {
        match fetcher.find_source(&peers).await {
            Some(source) if fetcher.fetch(&source).await => break,
            _ => sleep(ROUND).await,
        }
        if verified_at.elapsed() > RECHECK_INTERVAL {
            let path = dir.state_dir();
            let open = move || Engine::open_read_only(&path, &Settings::default());
            if blocking(move || open().is_ok_and(|state| state.verify_unchanging().is_ok())).await {
                break;
            }
            verified_at = Instant::now();
        }
    }
    Ok(())
}

/// With `auto`, has this member added under a new id, and moves its files aside. They stay in place
/// until then, because they may be the last copy.
pub(in crate::node) async fn replace(
    config: &Config,
    dir: &Arc<DataDir>,
    finding: &str,
) -> Result<FirstState, StartError> {
    let (notes, peers) = (dir.notes(), peers_for_repair(config, dir, finding).await?);
    if !config.private().is_auto {
        let way_out = format!(
            "this member may have forgotten what it has acknowledged, so it must not vote; start \
             it with --initial-cluster-state auto, or {REPLACE_BY_HAND}; {}",
            auto::WITHOUT_QUORUM
        );
        return Err(refusal(dir, finding, &way_out));
    }
    records::check_limit(&notes, config.private().max_repairs)
        .map_err(|limit| refusal(dir, finding, &limit))?;
    announce(finding);
    let cluster_id = KnownPeers::read(&notes).map(|known| known.cluster_id);
    let cluster_id = cluster_id.or_else(|| Some(owner_of_log(config, dir)?.cluster_id));
    let first = auto::enter(config, Some(Former { cluster_id, peers })).await?;
    let (dir, wal_dir) = (dir.clone(), dir.wal_dir(config.wal_dir.as_deref()));
    blocking(move || {
        // After a crash, this keeps the next start from using what is left.
        let noted = notes.write(Note::Forgot, "its replacement was interrupted");
        noted.map_err(|source| OpenError::Io {
            path: notes.path(Note::Forgot),
            source,
        })?;
        dir.set_aside(&wal_dir)?;
        notes.remove(Note::Origin)?;
        notes.remove(Note::Forgot)?;
        records::count(&notes, Repaired::Member);
        Ok(first)
    })
    .await
}

/// The URLs of each peer. Fails if there is none.
async fn peers_for_repair(
    config: &Config,
    dir: &DataDir,
    finding: &str,
) -> Result<Vec<Vec<String>>, StartError> {
    let peers = match KnownPeers::read(&dir.notes()) {
        _ if config.cluster.is_forced_new => Vec::new(),
        Some(known) => known.peers.into_iter().map(|seat| seat.urls).collect(),
        // Asking a discovery service would register this member again.
        None if matches!(config.initial.discovery, Some(Discovery::Service(_))) => Vec::new(),
        None => {
            let urls = match first_start(config).await {
                Ok(FirstStart::New(new)) => new.other_urls(),
                Ok(FirstStart::Existing(joining)) => joining.other_urls(),
                Err(error) => {
                    return Err(refusal(
                        dir,
                        finding,
                        &format!("a repair needs the peers, but {error}"),
                    ));
                }
            };
            urls.into_iter().map(|url| vec![url]).collect()
        }
    };
    match peers.is_empty() {
        true => Err(refusal(dir, finding, &salvage(dir))),
        false => Ok(peers),
    }
}

fn owner_of_log(config: &Config, dir: &DataDir) -> Option<Identity> {
    let owner = wal::metadata(&dir.wal_dir(config.wal_dir.as_deref())).ok()??;
    Some(Identity {
        cluster_id: owner.cluster_id,
        member_id: owner.member_id,
    })
}

fn announce(finding: &str) {
    error!(finding, "this member is damaged");
    metrics::STELE_MEMBER_DAMAGED.set(1);
}

pub(in crate::node) fn salvage(dir: &DataDir) -> String {
    format!(
        "check that all volumes are mounted; then save what is sound with `stele snapshot restore \
         {} --data-dir NEW`, or restore a snapshot",
        dir.path().display()
    )
}

fn refusal(dir: &DataDir, finding: &str, way_out: &str) -> StartError {
    refused(dir.path(), format!("{finding}; {way_out}")).into()
}
