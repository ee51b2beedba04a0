//! An operator's calls, which work on the whole history or the whole store.

use anyhow::{Result, ensure};
use stele::proto::client::etcdserverpb::{
    CompactionRequest, DefragmentRequest, RangeRequest, SnapshotRequest,
};

use crate::keys::Keys;
use crate::members::{LARGE, Members, SCRATCH, SMALL};
use crate::meter::{Cost, Meter, wait_until_idle};
use crate::requests::refusal;

/// Removes `count` old versions. The cost includes the background work that follows at once.
pub async fn compaction(members: &Members, count: usize) -> Result<Cost> {
    let old = Keys::new(SCRATCH, count, 200);
    let new = Keys::new(SCRATCH, count, 16);
    let client = members.client();
    let old_revision = old.write(&client).await?;
    let revision = new.write(&client).await?;
    let meter = Meter::start(members).await?;
    let request = CompactionRequest {
        revision,
        physical: true,
    };
    client.call(request).await?;
    wait_until_idle(members).await?;
    let cost = meter.finish().await?;

    let old_read = RangeRequest {
        revision: old_revision,
        ..old.count_request()
    };
    let status = refusal(client.call(old_read).await)?;
    let is_compacted = status.message().ends_with("has been compacted");
    ensure!(is_compacted, "a read of the old versions: {status}");
    new.check_all(&client.call(new.list_request()).await?.kvs)?;
    Ok(cost)
}

/// These calls have no size of their own. They must work on a store of twice the cap.
pub async fn snapshot_hash_and_defragment(members: &Members) -> Result<String> {
    let client = members.client();
    let meter = Meter::start(members).await?;
    let mut chunks = client.stream(SnapshotRequest {}).await?;
    let mut snapshot_bytes = 0;
    while let Some(chunk) = chunks.message().await? {
        snapshot_bytes += chunk.blob.len();
    }
    let has_all_values = snapshot_bytes > LARGE.bytes() + SMALL.bytes();
    ensure!(has_all_values, "the snapshot has {snapshot_bytes} bytes");
    client.call(DefragmentRequest {}).await?;
    members.compare_hashes().await?;
    let cost = meter.finish().await?;
    Ok(format!(
        "{:?} of CPU, {} MiB",
        cost.cpu,
        cost.peak_bytes >> 20
    ))
}
