//! Opens the store in a locked data directory. If necessary, it first imports etcd's data, upgrades
//! an earlier format, or repairs a directory that was copied while its member was running.

use std::sync::Arc;

use super::{StartError, divergence, settings};
use crate::config::Config;
use crate::machine::members::Identity;
use crate::storage::data_dir::{DataDir, DirContent, LockedDir};
use crate::storage::{Engine, IncompleteState};
use crate::{consensus, import, mvcc, wal};

pub(super) fn open(
    config: &Config,
    mut dir: LockedDir,
) -> Result<(DataDir, Arc<Engine>), StartError> {
    if dir.content() == DirContent::Etcd {
        import::run(&mut dir, &settings::import(config))?;
    }
    let dir = dir.open(config.wal_dir.as_deref())?;
    divergence::check_none(dir.diverged_file())?;
    if let Some(state) = IncompleteState::find(&dir.state_dir())? {
        let wal_dir = dir.wal_dir(config.wal_dir.as_deref());
        let first = wal::first_index(&wal_dir).map_err(consensus::ConsensusStartError::from)?;
        state.roll_back(|earlier| {
            let (applied, _) = mvcc::applied_in(earlier)?;
            let is_in_log = first.is_some_and(|first| first <= applied);
            Ok(is_in_log && Identity::load(earlier)?.is_some())
        })?;
    }
    let engine = Engine::open(&dir.state_dir(), &settings::storage(config))?;
    Ok((dir, Arc::new(engine)))
}
