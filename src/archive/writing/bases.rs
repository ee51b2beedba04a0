//! Writes a base whenever the chain [needs one](super::chain::RestoreChain::needs_base).

use std::convert::Infallible;
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;
use tracing::info;

use super::open_run::OpenRun;
use super::retry::retry_forever;
use crate::archive::ArchiveError;
use crate::archive::format::{BaseName, BaseSize, Moment, Sealer, Time};
use crate::cluster::consensus::Consensus;
use crate::formats::snapshot::{self, Piece, SaveError};
use crate::limits::tasks;
use crate::metrics;
use crate::state::mvcc::Changes;
use crate::state::storage::workers;

/// S3 takes at most 10,000 parts of at least 5 MiB.
const MIN_PART_BYTES: u64 = 5 << 20;
const MAX_PARTS: u64 = 9000;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The encoding of a base sleeps for half as long after this much work, to leave CPU time to clients.
const WORK_SLICE: Duration = Duration::from_millis(2);

pub(super) async fn keep_writing(run: &OpenRun<'_>, consensus: &Consensus) -> Infallible {
    // A run is found by its segments, so a base must not come before the first of them.
    run.until_uploaded(1).await;
    let mut last = Moment::default();
    loop {
        let interval = run.retention().maintenance_interval();
        // A wrong peer may have written the newest base while it led.
        let is_suspect = consensus.take_wrong_peer_report();
        if is_suspect || run.chain.borrow().needs_base(Time::now(), interval) {
            // The pause is long, because an attempt may have read the whole store before it failed.
            let base = retry_forever(run.heartbeat_interval, || write_base(run, last)).await;
            run.chain
                .send_modify(|chain| chain.add_base(&run.name, base));
            last = base.moment;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Uploads the store's current state. `last` is the moment of this run's previous base.
async fn write_base(run: &OpenRun<'_>, last: Moment) -> Result<BaseName, ArchiveError> {
    let history = run.history.clone();
    let began = Instant::now();
    let (state, mut moment) = tasks::spawn_blocking(move || history.state()).await??;
    let history = run.history.clone();
    let size = BaseSize {
        index: moment.index,
        store_bytes: tasks::spawn_blocking(move || history.store_bytes()).await?,
    };
    if moment.index == last.index {
        // This base replaces a damaged one, so it must sort after that.
        moment.time_ms = moment.time_ms.max(last.time_ms + 1);
    }

    let name = run.name.base(moment);
    let sealer = run.bucket.sealer(&name);
    let mut upload = run.retrying_bucket.begin_upload(name).await?;
    let (parts, mut queue) = mpsc::channel(1);
    let (done, outcome) = oneshot::channel();
    workers::spawn("stele-base", move || {
        done.send(encode(&state, sealer, &parts))
    })?;

    let mut bytes = 0;
    let mut initial_free_bytes = None;
    while let Some(part) = queue.recv().await {
        // The state that is being read keeps deleted data on disk, and a slow bucket prolongs that.
        let free_bytes = run.history.free_bytes();
        let min_free_bytes = *initial_free_bytes.get_or_insert(free_bytes) / 2;
        if free_bytes < min_free_bytes {
            let reason = "gave up a base, because the free disk space has halved meanwhile";
            return Err(std::io::Error::other(reason).into());
        }
        bytes += part.len() as u64;
        upload.put(part).await?;
    }
    outcome.await.map_err(std::io::Error::other)??;

    // The base must not appear before the segments up to its index. Otherwise the next leader could
    // continue from an earlier entry, and miss the base.
    run.until_uploaded(moment.index).await;
    if run.history.is_store_wrong() {
        let reason = "gave up a base, because this member's data is wrong";
        return Err(std::io::Error::other(reason).into());
    }
    upload.finish().await?;

    *run.base_size.lock() = Some(size);
    metrics::STELE_ARCHIVE_WRITTEN_BYTES_TOTAL.inc_by(bytes);
    info!(revision = moment.revision, bytes, took = ?began.elapsed(), "wrote a base to the archive");
    Ok(BaseName { moment, bytes })
}

/// Sends the stored bytes in parts of one size, as some S3 servers require. Ends early if the
/// receiver is dropped.
fn encode(
    state: &Changes,
    mut sealer: Sealer,
    parts: &mpsc::Sender<Vec<u8>>,
) -> Result<(), SaveError> {
    let mut working_since = Instant::now();
    let should_continue = || {
        if working_since.elapsed() >= WORK_SLICE {
            thread::sleep(WORK_SLICE / 2);
            working_since = Instant::now();
        }
        !parts.is_closed()
    };

    // The first piece tells the snapshot's size, which determines the size of the parts.
    let mut part_bytes = 0;
    let send = |piece: Piece| {
        if part_bytes == 0 {
            part_bytes = (piece.remaining_bytes / MAX_PARTS).max(MIN_PART_BYTES) as usize;
        }
        sealer.push(&piece.bytes);
        if sealer.output.len() < part_bytes {
            return true;
        }
        let rest = sealer.output.split_off(part_bytes);
        let part = std::mem::replace(&mut sealer.output, rest);
        parts.blocking_send(part).is_ok()
    };

    snapshot::stream(state, should_continue, send)?;
    for part in sealer.finish().chunks(part_bytes) {
        parts
            .blocking_send(part.to_vec())
            .map_err(|_| SaveError::GivenUp)?;
    }
    Ok(())
}
