//! The format of etcd's `*.snap` files. Each holds a raft snapshot with the members, but no keys.

use std::error::Error;
use std::path::Path;

use bytes::Bytes;
use prost::Message;

use crate::proto::peer::RaftSnapshot;
use crate::state::log_id::LogId;

/// `snappb.Snapshot`.
#[derive(Message)]
struct SnapFile {
    #[prost(uint32, required, tag = "1")]
    checksum: u32,
    #[prost(bytes = "bytes", tag = "2")]
    snapshot: Bytes,
}

/// The name of the file for a snapshot that ends at this entry.
pub(crate) fn name(LogId { index, term }: LogId) -> String {
    format!("{term:016x}-{index:016x}.snap")
}

/// The inverse of [`name`]. `None` for any other file.
pub(crate) fn last_entry(path: &Path) -> Option<LogId> {
    let name = path.file_name()?.to_str()?.strip_suffix(".snap")?;
    let (term, index) = name.split_once('-')?;
    let number = |text| u64::from_str_radix(text, 16).ok();
    Some(LogId {
        index: number(index)?,
        term: number(term)?,
    })
}

pub(crate) fn decode(file: &[u8]) -> Result<RaftSnapshot, Box<dyn Error>> {
    let file = SnapFile::decode(file)?;
    if crc32c::crc32c(&file.snapshot) != file.checksum {
        return Err("the checksum is wrong".into());
    }
    Ok(RaftSnapshot::decode(file.snapshot)?)
}

pub(crate) fn encode(snapshot: &RaftSnapshot) -> Vec<u8> {
    let snapshot = Bytes::from(snapshot.encode_to_vec());
    let checksum = crc32c::crc32c(&snapshot);
    SnapFile { checksum, snapshot }.encode_to_vec()
}
