//! The format of etcd's `*.snap` files. Each holds a raft snapshot with the members, but no keys.

use bytes::Bytes;
use prost::Message;

use crate::proto::peer::RaftSnapshot;

/// `snappb.Snapshot`.
#[derive(Message)]
struct SnapFile {
    #[prost(uint32, required, tag = "1")]
    checksum: u32,
    #[prost(bytes = "bytes", tag = "2")]
    snapshot: Bytes,
}

/// The name of the file for a snapshot with this index and term.
pub(crate) fn name((index, term): (u64, u64)) -> String {
    format!("{term:016x}-{index:016x}.snap")
}

pub(crate) fn encode(snapshot: &RaftSnapshot) -> Vec<u8> {
    let snapshot = Bytes::from(snapshot.encode_to_vec());
    let checksum = crc32c::crc32c(&snapshot);
    SnapFile { checksum, snapshot }.encode_to_vec()
}
