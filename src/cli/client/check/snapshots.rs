//! Compares small stores by their snapshots, because no other call returns all data and also works
//! on learners. The files have no names, so they disappear with the process.
//!
//! While clients write, the snapshots are taken at slightly different moments. Keys can still be
//! compared at a common revision. A difference in other data is reported only if the next round of
//! snapshots shows it again.

use std::env;

use futures_util::future::try_join_all;

use super::verdict::ClusterVerdict;
use super::{MAX_ROUNDS, PAUSE, list_members, no_snapshot};
use crate::cli::client::convert;
use crate::cli::client::error::CallError;
use crate::cli::client::member::FoundMember;
use crate::cli::client::save::SnapshotDownload;
use crate::cli::print::rounded_bytes;
use crate::formats::snapshot::{
    self, Comparison, DifferingItem, MemberSource, SnapshotFile, parse_version, usable_bytes,
};
use crate::limits::tasks;

/// The largest snapshot that is downloaded. TMPDIR is often memory or a member's disk, and it must
/// hold one snapshot of each member.
const MAX_SNAPSHOT_BYTES: u64 = 100_000_000;

/// Why the snapshots gave no verdict.
pub(super) enum NotCompared {
    /// They are too large to store. The text says why, and follows "because".
    NoRoom(String),
    Failed(CallError),
}

impl From<CallError> for NotCompared {
    fn from(error: CallError) -> NotCompared {
        NotCompared::Failed(error)
    }
}

pub(super) async fn compare(members: &[FoundMember<'_>]) -> Result<ClusterVerdict, NotCompared> {
    // A member reads its whole store to begin a snapshot, so do not ask one that is known to be large.
    let room = SnapshotRoom::for_members(members.len());
    for member in members {
        room.check(member.status.db_size_in_use.unsigned_abs())?;
    }

    let mut earlier: Option<Vec<DifferingItem>> = None;
    for _ in 0..MAX_ROUNDS {
        let (comparison, salted) = compare_once(members, room).await?;
        let is_settled = earlier.is_some() || comparison.others.is_empty();
        let mut differences = Vec::from_iter(comparison.keys);
        for item in &comparison.others {
            if earlier.as_ref().is_some_and(|items| items.contains(item)) {
                differences.push(item.clone());
            }
        }

        if is_settled && !differences.is_empty() {
            return Ok(ClusterVerdict {
                differences,
                ..ClusterVerdict::default()
            });
        }
        if is_settled && let Some(revision) = comparison.revision {
            return Ok(agreement(revision, &salted));
        }
        earlier = Some(comparison.others);
        tokio::time::sleep(PAUSE).await;
    }
    let reason = "the members' snapshots were compacted to different revisions";
    let text = format!("the keys were not compared, because {reason}; try again");
    Err(CallError::other(text).into())
}

fn agreement(revision: i64, salted: &[String]) -> ClusterVerdict {
    let mut verdict = ClusterVerdict {
        revision,
        ..ClusterVerdict::default()
    };
    if !salted.is_empty() {
        verdict.notes.push(format!(
            "not compared: the passwords of {}, because each member has its own salt, as after \
             etcd 3.4; set them again to make them comparable",
            salted.join(", ")
        ));
    }
    verdict
}

/// One member's share of TMPDIR.
#[derive(Clone, Copy)]
struct SnapshotRoom {
    share_bytes: u64,
}

impl SnapshotRoom {
    /// Leaves half of the free space to other programs.
    fn for_members(count: usize) -> SnapshotRoom {
        let share_bytes = usable_bytes(&env::temp_dir()) / 2 / count.max(1) as u64;
        SnapshotRoom { share_bytes }
    }

    fn check(self, snapshot_bytes: u64) -> Result<(), NotCompared> {
        let reason = if snapshot_bytes > MAX_SNAPSHOT_BYTES {
            format!(
                "the store has more than {}",
                rounded_bytes(MAX_SNAPSHOT_BYTES)
            )
        } else if snapshot_bytes > self.share_bytes {
            "TMPDIR has too little room for the snapshots".to_owned()
        } else {
            return Ok(());
        };
        Err(NotCompared::NoRoom(reason))
    }
}

/// Also returns the users whose passwords could not be compared.
async fn compare_once(
    members: &[FoundMember<'_>],
    room: SnapshotRoom,
) -> Result<(Comparison, Vec<String>), NotCompared> {
    let downloads = members
        .iter()
        .map(async |member| match snapshot_of(member, room).await {
            Err(NotCompared::Failed(error)) => Err(no_snapshot(member.member, error).into()),
            outcome => outcome,
        });
    let (files, sources): (Vec<_>, Vec<_>) = try_join_all(downloads).await?.into_iter().unzip();

    // Compare on another thread, so that this slow step does not delay the keep-alive pings.
    let comparing = tasks::spawn_blocking(move || snapshot::compare(&files, &sources));
    let comparison = comparing.await.map_err(CallError::other)?;
    Ok(comparison.map_err(CallError::other)?)
}

async fn snapshot_of(
    member: &FoundMember<'_>,
    room: SnapshotRoom,
) -> Result<(SnapshotFile, MemberSource), NotCompared> {
    let unwritable = |error| NotCompared::NoRoom(format!("TMPDIR cannot be written ({error})"));
    let saving = member.call(async |link| {
        let file = match tempfile::tempfile() {
            Ok(file) => file,
            Err(error) => return Ok(Err(unwritable(error))),
        };

        // stele's files are compressed, so only the snapshot itself tells its size.
        let download = SnapshotDownload::begin(link).await?;
        if let Err(no_room) = room.check(download.total_bytes()) {
            return Ok(Err(no_room));
        }
        download.write_to(&file, None).await?;
        Ok(Ok(file))
    });
    let file = saving.await??;
    let source = member_source(member).await?;

    // Open the file on another thread, so that the other downloads continue.
    let opening = tasks::spawn_blocking(move || SnapshotFile::of_source(file));
    let opened = opening.await.map_err(CallError::other)?;
    Ok((opened.map_err(CallError::other)?, source))
}

async fn member_source(member: &FoundMember<'_>) -> Result<MemberSource, CallError> {
    if parse_version(&member.status.version)?.release() >= (3, 6) {
        return Ok(MemberSource::File);
    }
    if member.status.is_learner {
        return Ok(MemberSource::Unknown);
    }
    let listed = member.call(list_members).await?;
    Ok(MemberSource::Served(listed.iter().map(convert).collect()))
}
