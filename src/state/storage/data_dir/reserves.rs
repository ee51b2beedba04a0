//! The disk reserves of a data directory: one for each volume.

use std::path::Path;
use std::sync::Arc;

use super::DataDir;
use super::files::{at, create_dir_durably};
use crate::state::storage::OpenError;
use crate::state::storage::disk::{SpaceReserve, is_same_volume};

#[derive(Debug, Clone, Default)]
pub(crate) struct MemberReserves {
    pub(crate) store: Arc<SpaceReserve>,
    /// `None` if the log uses the store's.
    pub(crate) separate_log: Option<Arc<SpaceReserve>>,
}

impl MemberReserves {
    pub(crate) fn log(&self) -> Arc<SpaceReserve> {
        self.separate_log.as_ref().unwrap_or(&self.store).clone()
    }
}

impl DataDir {
    /// They have no ballast unless [`DataDir::open_reserves`] was called.
    pub(crate) fn reserves(&self) -> &MemberReserves {
        &self.reserves
    }

    /// If the log may be on another volume, it gets a reserve of its own. Two on one disk do no harm.
    pub(crate) fn open_reserves(&mut self, wal_dir: Option<&Path>) -> Result<(), OpenError> {
        let snap_dir = self.snap_dir();
        let wal_dir = self.wal_dir(wal_dir);
        create_dir_durably(&wal_dir).map_err(at(&wal_dir))?;
        let open = |dir: &Path| SpaceReserve::open(dir).map(Arc::new).map_err(at(dir));
        self.reserves.store = open(&snap_dir)?;
        if !is_same_volume(&snap_dir, &wal_dir).map_err(at(&wal_dir))? {
            self.reserves.separate_log = Some(open(&wal_dir)?);
        }
        Ok(())
    }
}
