//! Creates a member's data. It never writes over a store that has an identity.

use std::sync::Arc;

use tracing::warn;

use super::decision::DiskState;
use super::directory;
use super::inspection::{Inspection, MemberFiles};
use super::loading::{self, Opened, Unusable, refused};
use super::restoring::RestoredStore;
use crate::archive::record_in_use;
use crate::config::Config;
use crate::node::repair::records::{self, Repaired};
use crate::node::{StartError, StartMode};
use crate::proto::etcdserverpb::Member;
use crate::state::machine::members::{Identity, Start};
use crate::state::storage::data_dir::{DataDir, MarkerFile};
use crate::state::storage::{Engine, OpenError};

/// How a member without data begins.
#[derive(Clone)]
pub(in crate::node) struct NewMember {
    pub(in crate::node) start: Start,
    pub(in crate::node) identity: Identity,
    pub(in crate::node) members: Vec<Member>,
}

/// Open folders in which a member can be created. A later mount does not affect them.
pub(super) struct Destination {
    dir: Arc<DataDir>,
    disk_state: DiskState,
}

impl Destination {
    /// Opens the inspected directory. Returns `None` if it was replaced or has got data since.
    pub(super) fn open(
        config: &Config,
        mode: &StartMode,
        inspection: Inspection,
    ) -> Result<Option<Destination>, StartError> {
        let Inspection { location, files } = inspection;
        if location.replaced_path().is_some() {
            return Ok(None);
        }
        let disk_state = files.state();
        let dir = match files {
            MemberFiles::Sound(_) => unreachable!("sound data is never replaced"),
            MemberFiles::Untouched(dir) if dir.has_other_content()? => return Ok(None),
            MemberFiles::Untouched(dir) => {
                Arc::new(directory::open(config, dir, mode.owns_process())?)
            }
            MemberFiles::Empty(dir) => dir,
            MemberFiles::Unusable(data) => data.dir,
        };

        let has_new_data = disk_state == DiskState::Empty && !loading::is_empty(config, &dir);
        if has_new_data || location.replaced_path().is_some() {
            return Ok(None);
        }
        Ok(Some(Destination { dir, disk_state }))
    }

    /// Moves any old data aside, and creates the store and the log.
    ///
    /// After a crash in here, the next start finds the new member, or a part of the old data. The
    /// cluster then lists its URL under another id, so it joins again.
    pub(super) fn create(
        self,
        config: &Config,
        member: &NewMember,
        restored: Option<RestoredStore>,
    ) -> Result<Opened, StartError> {
        debug_assert!(
            restored.is_none() || member.start == Start::NewCluster,
            "only a new cluster starts from the archive"
        );
        let dir = self.dir;
        if self.disk_state != DiskState::Empty {
            assert_eq!(
                member.start,
                Start::Joining,
                "a member with data must not create a cluster"
            );
            set_aside(config, &dir, self.disk_state)?;
        }

        // The machine of a new member may lack the archive's volume, and the folder must not hide that.
        if let Some(archive) = &config.archive
            && member.start == Start::Joining
        {
            record_in_use(&dir.markers(), &archive.url);
        }

        let engine = match restored {
            Some(store) => install(config, &dir, store)?,
            None => bootstrap(config, &dir, member)?,
        };
        loading::open(config, dir, engine).map_err(Unusable::into_error)
    }
}

fn set_aside(config: &Config, dir: &DataDir, disk_state: DiskState) -> Result<(), OpenError> {
    dir.set_all_aside(&dir.wal_dir(config.wal_dir.as_deref()))?;
    let markers = dir.markers();
    markers.remove(MarkerFile::Origin)?;
    markers.remove(MarkerFile::Forgot)?;
    match disk_state {
        // This completes an earlier replacement, so it does not count towards the limit.
        DiskState::Removed => warn!(
            "moved the files of this member's former id to set-aside*; delete them once it serves"
        ),
        _ => records::record_repair(&markers, Repaired::Member),
    }
    Ok(())
}

fn install(config: &Config, dir: &DataDir, store: RestoredStore) -> Result<Engine, OpenError> {
    // An interrupted first start leaves a store without an identity.
    dir.set_store_aside()?;
    store.install(dir).map_err(|source| OpenError::Io {
        path: dir.path().to_owned(),
        source,
    })?;
    loading::open_engine(config, dir)
}

fn bootstrap(config: &Config, dir: &DataDir, member: &NewMember) -> Result<Engine, OpenError> {
    let engine = loading::open_engine(config, dir)?;
    if let Some(existing) = Identity::load(&engine)? {
        let problem = format!(
            "the store of member {:x} has appeared during the start; start again",
            existing.member_id
        );
        return Err(refused(dir.path(), problem));
    }
    member
        .identity
        .bootstrap(&engine, &member.members, member.start)?;
    Ok(engine)
}
