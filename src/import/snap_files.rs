//! Reads the membership from etcd's `*.snap` files, as etcd 3.4 and 3.5 do at startup.

use std::error::Error;
use std::fs;
use std::path::Path;

use bytes::Bytes;
use prost::Message;

use super::{ImportError, unfit};
use crate::machine::ImportedCluster;
use crate::proto::peer::RaftSnapshot;
use crate::snapshot::v2_store;

/// `snappb.Snapshot`.
#[derive(Message)]
struct SnapFile {
    #[prost(uint32, tag = "1")]
    checksum: u32,
    #[prost(bytes = "bytes", tag = "2")]
    snapshot: Bytes,
}

/// The members in the newest snapshot at or before `index`. Empty if there is no such snapshot.
pub(super) fn newest(dir: &Path, index: u64) -> Result<ImportedCluster, ImportError> {
    let mut newest = None;
    for entry in fs::read_dir(dir).map_err(|error| unfit(dir, error))? {
        let path = entry.map_err(|error| unfit(dir, error))?.path();
        let applied = index_and_term(&path).filter(|applied| applied.0 <= index);
        newest = newest.max(applied.map(|applied| (applied, path)));
    }
    match newest {
        Some((applied, path)) => read(&path, applied).map_err(|error| unfit(&path, error)),
        None => Ok(ImportedCluster::default()),
    }
}

fn index_and_term(path: &Path) -> Option<(u64, u64)> {
    let name = path.file_name()?.to_str()?.strip_suffix(".snap")?;
    let (term, index) = name.split_once('-')?;
    let number = |text| u64::from_str_radix(text, 16).ok();
    number(index).zip(number(term))
}

fn read(path: &Path, applied: (u64, u64)) -> Result<ImportedCluster, Box<dyn Error>> {
    let file = SnapFile::decode(fs::read(path)?.as_slice())?;
    if crc32c::crc32c(&file.snapshot) != file.checksum {
        return Err("the checksum is wrong; delete the file to use the previous one".into());
    }
    let snapshot = RaftSnapshot::decode(file.snapshot)?;
    let conf = snapshot.metadata.and_then(|metadata| metadata.conf_state);
    let cluster = v2_store::read(&snapshot.data, &conf.unwrap_or_default().learners)?;
    Ok(ImportedCluster { applied, ..cluster })
}
