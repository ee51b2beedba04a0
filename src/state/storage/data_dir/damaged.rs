//! Finds the store and the log in a data directory whose small files may be damaged or missing.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::files::{at, lock, names_in, refused};
use super::marker_files::{MARKER_FILE_NAMES, MarkerFile};
use super::{DIVERGED, DirContent, FORMAT, FORMAT_VERSION, MEMBER, SNAP, WAL};
use super::{etcd_database, format_in, has_state, is_state_file};
use crate::state::storage::OpenError;
use crate::state::storage::generation::wrong_data;

/// A data directory that is only read. No server can start on it until this is dropped.
pub(crate) struct DamagedDir {
    /// The folder of RocksDB. It may be missing.
    pub(crate) store: PathBuf,
    pub(crate) wal: PathBuf,
    /// A file by which the member has recorded that its data may differ from its cluster's.
    pub(crate) mark: Option<PathBuf>,
    /// Whether a server is known to have started on it.
    pub(crate) has_run: bool,
    _locks: (Option<File>, File),
}

impl DamagedDir {
    pub(crate) fn open(path: &Path) -> Result<DamagedDir, OpenError> {
        check_kind(path)?;
        let (member, database) = (path.join(MEMBER), etcd_database(path));
        let file_lock = database.exists().then(|| lock(path, &database));
        let locks = (file_lock.transpose()?, lock(path, path)?);

        // Without a usable marker, the newest state is taken. Each state has only committed data.
        let snap = member.join(SNAP);
        let marker = fs::read(snap.join("state.current")).unwrap_or_default();
        let mut states = names_in(&snap)?;
        states.retain(|name| is_state_file(name) && snap.join(name).is_dir());
        states.sort_by_key(|it| (it.as_bytes() == marker.trim_ascii(), it.len(), it.clone()));
        let store = snap.join(states.last().map_or("state", String::as_str));
        // A file that this user may not read must not count as lost.
        for file in names_in(&store)?.iter().map(|name| store.join(name)) {
            if let Err(error) = File::open(&file)
                && error.kind() == ErrorKind::PermissionDenied
            {
                return Err(at(&file)(error));
            }
        }
        let marks = [
            snap.join(DIVERGED),
            snap.join(MARKER_FILE_NAMES[MarkerFile::Forgot as usize]),
            store.join(wrong_data::FILE),
        ];
        Ok(DamagedDir {
            store,
            wal: member.join(WAL),
            mark: marks.into_iter().find(|mark| mark.exists()),
            has_run: snap
                .join(MARKER_FILE_NAMES[MarkerFile::Origin as usize])
                .exists(),
            _locks: locks,
        })
    }
}

fn check_kind(path: &Path) -> Result<(), OpenError> {
    let version = format_in(&path.join(MEMBER).join(FORMAT)).unwrap_or_default();
    if version <= Some(FORMAT_VERSION) && (version.is_some() || has_state(path)?) {
        return Ok(());
    }
    let problem = match DirContent::of(path)? {
        DirContent::Empty => {
            "it has no data; pass a snapshot file, or the folder that contains member/"
        }
        DirContent::Etcd => {
            "it belongs to etcd; start the server on it, or restore its file member/snap/db"
        }
        DirContent::Stele => {
            "it is not in the current format; start the server on a copy of it first"
        }
    };
    Err(refused(path, problem))
}
