//! Locks and opens a data directory. If necessary, it first imports etcd's data, or upgrades an
//! earlier format.

use crate::config::{AutoTls, Config, FirstStart};
use crate::formats::import::Import;
use crate::node::admission::Admission;
use crate::node::side_runtime::SideRuntime;
use crate::node::{StartError, divergence, settings};
use crate::state::mvcc;
use crate::state::storage::data_dir::{DataDir, DirContent, LockedDir};

/// Locks the data directory, and creates the certificates of `--auto-tls` in it.
pub(in crate::node) fn lock(config: &Config) -> Result<LockedDir, StartError> {
    let dir = LockedDir::new(&config.data_dir)?;
    let AutoTls { client, peer } = &config.self_made;
    for self_made in [client, peer].into_iter().flatten() {
        self_made.make_if_missing()?;
    }
    Ok(dir)
}

pub(super) fn open(
    config: &Config,
    mut dir: LockedDir,
    owns_process: bool,
) -> Result<DataDir, StartError> {
    if dir.content() == DirContent::Etcd {
        import_etcd(config, &mut dir)?;
    }
    let mut dir = dir.open(config.wal_dir.as_deref())?;
    if owns_process {
        dir.pin(config.wal_dir.as_deref())?;
    }
    // A member that never syncs is meant for tests, and should stay small.
    if !config.unsafe_no_fsync {
        dir.open_reserves(config.wal_dir.as_deref())?;
    }
    divergence::check_none(dir.diverged_file())?;
    Ok(dir)
}

/// Imports etcd's data, unless the peers show that this member must not take its place.
fn import_etcd(config: &Config, dir: &mut LockedDir) -> Result<(), StartError> {
    let settings = settings::import(config);
    let peer_urls = &config.initial.peer_urls;
    let own_urls = || peer_urls.iter().map(ToString::to_string).collect();
    let forced_urls = config.cluster.is_forced_new.then(own_urls);
    let founding = || match config.initial.start(&config.name) {
        Ok(FirstStart::New(bootstrap)) => Some(bootstrap.identity),
        _ => None,
    };
    let import = Import::begin(dir, &settings, forced_urls, &founding)?;
    // With `--force-new-cluster` the member leaves its peers.
    let Some(identity) = import.identity().filter(|_| !config.cluster.is_forced_new) else {
        import.convert()?;
        return Ok(import.commit()?);
    };

    // The main runtime may shut down while this thread works, so use another one.
    let runtime = SideRuntime::for_peers().map_err(StartError::Threads)?;
    let runtime = runtime.handle();
    let admission = Admission::new(config);
    let voters = runtime.block_on(admission.check_cluster(identity, import.members()))?;

    // The peers compute their hashes during the conversion.
    let hashes = import
        .revisions()
        .filter(|_| !voters.is_empty())
        .map(|revisions| {
            let _runtime_context = runtime.enter();
            admission.ask_hashes(voters, revisions)
        });
    if let (Some(engine), Some(hashes)) = (import.convert()?, hashes) {
        let store = mvcc::Store::open_read_only(engine)?;
        if let Some(own_hash) = hashes.own_hash(&store)? {
            runtime.block_on(hashes.compare(own_hash))?;
        }
    }
    Ok(import.commit()?)
}
