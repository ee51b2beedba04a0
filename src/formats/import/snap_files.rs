//! Reads the membership from etcd's `*.snap` files, as etcd 3.4 and 3.5 do at startup.

use std::error::Error;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use tracing::warn;

use super::{ImportError, unfit};
use crate::formats::snapshot::{snap_file, v2_store};
use crate::state::machine::ImportedCluster;

/// The members in the newest snapshot at or before `index`. Like etcd, it skips damaged files.
/// Empty if there is no such snapshot.
pub(super) fn newest(dir: &Path, index: u64) -> Result<ImportedCluster, ImportError> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(ImportedCluster::default()),
        entries => entries.map_err(|error| unfit(dir, error))?,
    };
    let mut files = Vec::new();
    for entry in entries {
        let path = entry.map_err(|error| unfit(dir, error))?.path();
        let applied = snap_file::last_entry(&path).filter(|applied| applied.index <= index);
        files.extend(applied.map(|applied| (applied, path)));
    }
    files.sort();
    for (applied, path) in files.into_iter().rev() {
        match parse(&fs::read(&path).map_err(|error| unfit(&path, error))?) {
            Ok(cluster) => {
                return Ok(ImportedCluster { applied, ..cluster });
            }
            Err(error) => warn!(file = %path.display(), %error, "skipped a damaged snapshot file"),
        }
    }
    Ok(ImportedCluster::default())
}

fn parse(file: &[u8]) -> Result<ImportedCluster, Box<dyn Error>> {
    let snapshot = snap_file::decode(file)?;
    let conf = snapshot.metadata.and_then(|metadata| metadata.conf_state);
    v2_store::read(&snapshot.data, &conf.unwrap_or_default().learners)
}
