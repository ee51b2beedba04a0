//! One member's volumes, on which the fault of a case begins and ends.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::SystemTime;

use super::case::{Case, Fault, Length, Part};
use super::io_errors::IoErrors;
use super::mount::{Mount, MountPoint};
use crate::repair::{files, member};
use crate::support::process::Server;

/// Files with the times of their last changes.
pub type Listing = BTreeMap<PathBuf, SystemTime>;

pub struct Disks {
    case: Case,
    /// The data directory, and with `--wal-dir` the log's volume.
    mounts: Vec<(Part, Mount)>,
    errors: IoErrors,
}

impl Disks {
    /// The member must not have started yet.
    pub fn install(case: Case, server: &mut Server) -> Disks {
        let arguments = &mut server.settings_mut().arguments;
        let data = Mount::new();
        arguments.push(format!("--data-dir={}", data.point().display()));
        let mut mounts = vec![(Part::Store, data)];
        if case.has_wal_dir {
            // etcd renames the log's folder, so that cannot be the mount point itself.
            let log = Mount::new();
            arguments.push(format!("--wal-dir={}/wal", log.point().display()));
            mounts.push((Part::Log, log));
        }
        let errors = IoErrors::install(server);
        Disks {
            case,
            mounts,
            errors,
        }
    }

    pub fn begin_fault(&self) {
        match self.case.fault {
            Fault::LateVolume(point) => self.faulty_mounts().for_each(|mount| mount.detach(point)),
            Fault::IoError { calls, spared } => {
                let count = match self.case.length {
                    Length::Once => 1,
                    _ => i64::MAX,
                };
                for &part in self.case.parts {
                    self.errors
                        .fail(calls, part, spared, count, self.case.errno);
                }
            }
        }
    }

    pub fn end_fault(&self) {
        match self.case.fault {
            Fault::LateVolume(_) => self.faulty_mounts().for_each(Mount::attach),
            Fault::IoError { calls, .. } => {
                for &part in self.case.parts {
                    self.errors.clear(calls, part);
                }
            }
        }
    }

    /// Whether the member has met the fault. Both arguments cover the time since the fault began.
    pub fn has_fired(&self, has_exited: bool, log: &str) -> bool {
        match self.case.fault {
            Fault::LateVolume(MountPoint::Writable) => {
                has_exited
                    || log.contains("waiting to")
                    || log.contains(member::EMPTY)
                    || self.faulty_mounts().any(Mount::is_point_touched)
            }
            Fault::LateVolume(_) => has_exited,
            Fault::IoError { calls, .. } => {
                let has_failed = |part: &Part| self.errors.has_failed(calls, *part);
                match self.case.length {
                    Length::Once => self.case.parts.iter().all(has_failed),
                    // A lasting error on one part can keep a start from reaching the other.
                    _ => self.case.parts.iter().any(has_failed),
                }
            }
        }
    }

    /// All files on the volumes, mounted or not.
    pub fn files(&self) -> Vec<PathBuf> {
        let volumes = self.mounts.iter().map(|(_, mount)| mount.volume());
        volumes
            .flat_map(|volume| files::all_below(&volume))
            .collect()
    }

    pub fn has_set_aside(&self) -> bool {
        let is_set_aside = |path: &PathBuf| path.iter().any(|name| name == files::SET_ASIDE);
        self.files().iter().any(is_set_aside)
    }

    pub fn list_faulty_volumes(&self) -> Listing {
        let mut listing = Listing::new();
        for mount in self.faulty_mounts() {
            for path in files::all_below(&mount.volume()) {
                if let Some(metadata) = files::unless_gone(fs::metadata(&path)) {
                    listing.insert(path, metadata.modified().unwrap());
                }
            }
        }
        listing
    }

    fn faulty_mounts(&self) -> impl Iterator<Item = &Mount> {
        let mounts = self.mounts.iter();
        let faulty = mounts.filter(|(part, _)| self.case.parts.contains(part));
        faulty.map(|(_, mount)| mount)
    }
}
