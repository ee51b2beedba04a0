//! `snapshot save`: downloads a snapshot from a running member.
//!
//! The file stays in a temporary directory beside its final place until it is complete and synced.
//!
//! A member gives a snapshot even if it is cut off from its cluster, and the state may then be days
//! old. So a linearizable read comes first. If that fails, the snapshot gets another name, and the
//! command fails: it must not replace a good backup, but may be all that can be rescued.

use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, ErrorKind, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use aws_lc_rs::digest::{self, SHA256};
use clap::Args;
use tonic::Streaming;

use super::keys::kv_client;
use super::{CallError, CallErrorKind, ClientOptions, Link};
use crate::cli::failure::{EXIT_BAD_ARGS, EXIT_ERROR, EXIT_INTERRUPTED, Failure};
use crate::cli::progress::ProgressBar;
use crate::cli::scratch::ScratchDir;
use crate::cli::snapshot_path::SnapshotPath;
use crate::formats::snapshot::{CHECKSUM_LEN, check_room};
use crate::proto::client::etcdserverpb::maintenance_client::MaintenanceClient;
use crate::proto::client::etcdserverpb::{RangeRequest, SnapshotRequest, SnapshotResponse};
use crate::state::storage::data_dir::{parent_of, sync_dir};

/// The time for the linearizable read. It outlasts several elections with the default timeouts.
const CONFIRM_LIMIT: Duration = Duration::from_secs(10);
const CONFIRM_PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
pub(in crate::cli) struct SaveOptions {
    #[command(flatten)]
    path: SnapshotPath,
    #[command(flatten)]
    client: ClientOptions,
}

impl SaveOptions {
    /// Saves the snapshot and returns the text to print.
    pub(in crate::cli) fn run(&self) -> Result<String, Failure> {
        let [path] = self.path.files.as_slice() else {
            let text = "snapshot save expects one argument <filename>";
            return Err(Failure::new(EXIT_BAD_ARGS, text));
        };
        if self.client.endpoints.len() != 1 {
            let text = format!(
                "snapshot must be requested to one selected node, not multiple {:?}",
                self.client.endpoints
            );
            return Err(Failure::new(EXIT_BAD_ARGS, text));
        }

        let unwritable = |error| {
            let text = format!("could not open {} ({error})", path.display());
            Failure::new(EXIT_INTERRUPTED, text)
        };
        let scratch = ScratchDir::create_in(parent_of(path)).map_err(unwritable)?;
        let part = scratch.path().join("snapshot");
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true).mode(0o600);
        let file = options.open(&part).map_err(unwritable)?;

        let (confirmed, version) = self.client.run(async |link| {
            let confirmed = self.confirm_current(link.clone()).await;
            let version = download(link, &file, parent_of(path)).await?;
            Ok((confirmed, version))
        })?;
        if let Err(reason) = confirmed {
            let other = unconfirmed_name(path, &file)?;
            publish(&file, &part, &other)?;
            let text = format!(
                "the snapshot may be outdated, because the member failed a linearizable read \
                 ({reason}). It is saved at {}, and {} is unchanged. For a current snapshot, \
                 choose a voter that reaches a majority",
                other.display(),
                path.display()
            );
            return Err(Failure::new(EXIT_ERROR, text));
        }

        publish(&file, &part, path)?;
        let mut text = format!("Snapshot saved at {}\n", path.display());
        if !version.is_empty() {
            text += &format!("Server version {version}\n");
        }
        Ok(text)
    }

    /// Succeeds once the member has applied every write that was acknowledged before this call.
    async fn confirm_current(&self, link: Link) -> Result<(), CallError> {
        let request = RangeRequest {
            key: "health".into(),
            count_only: true,
            ..RangeRequest::default()
        };
        let mut kv = kv_client(link);
        let mut last_error = CallError::timed_out();
        let reading = async {
            loop {
                match kv.range(request.clone()).await.map_err(CallError::from) {
                    Err(error) if error.kind == CallErrorKind::Unavailable => last_error = error,
                    outcome => return outcome.map(drop),
                }
                tokio::time::sleep(CONFIRM_PAUSE).await;
            }
        };

        // Leave half of the command's time for the download.
        let half = self.client.command_timeout.map(|timeout| timeout / 2);
        let limit = half.map_or(CONFIRM_LIMIT, |half| half.min(CONFIRM_LIMIT));
        let outcome = tokio::time::timeout(limit, reading).await;
        outcome.unwrap_or(Err(last_error))
    }
}

/// Downloads a snapshot to `file`, which is on the disk of `dir`. Returns the server's version.
async fn download(link: Link, file: &File, dir: &Path) -> Result<String, CallError> {
    let download = SnapshotDownload::begin(link).await?;
    check_room(dir, download.total_bytes()).map_err(CallError::other)?;
    download.write_to(file, Some(ProgressBar::new())).await
}

/// The name ends with the start of the checksum. So the snapshots of two survivors do not replace
/// each other, and a job that keeps saving the same state does not fill its disk.
fn unconfirmed_name(path: &Path, file: &File) -> io::Result<PathBuf> {
    let mut start = [0; 4];
    file.read_exact_at(&mut start, file.metadata()?.len() - CHECKSUM_LEN as u64)?;

    let mut name = path.as_os_str().to_owned();
    name.push(format!(".unconfirmed-{:08x}", u32::from_be_bytes(start)));
    Ok(name.into())
}

/// Renames `file` from `part` to `path`, so that its content and its name survive a power loss.
fn publish(file: &File, part: &Path, path: &Path) -> Result<(), CallError> {
    let (from, to) = (part.display(), path.display());
    file.sync_all()
        .map_err(|error| format!("could not fsync snapshot: {error}"))?;
    std::fs::rename(part, path)
        .map_err(|error| format!("could not rename {from} to {to} ({error})"))?;

    let mut synced = sync_dir(parent_of(path));
    // A user may be allowed to write to a directory but not to open it, and some file systems
    // cannot sync one.
    if let Err(error) = &synced
        && matches!(
            error.kind(),
            ErrorKind::PermissionDenied | ErrorKind::InvalidInput
        )
    {
        synced = rustix::fs::syncfs(file).map_err(io::Error::from);
    }
    Ok(synced.map_err(|error| format!("could not fsync the directory of {to}: {error}"))?)
}

/// A snapshot whose size is known, and of which nothing is written yet.
pub(super) struct SnapshotDownload {
    first: Option<SnapshotResponse>,
    rest: Streaming<SnapshotResponse>,
}

impl SnapshotDownload {
    pub(super) async fn begin(link: Link) -> Result<SnapshotDownload, CallError> {
        let mut maintenance = MaintenanceClient::new(link);
        let mut rest = maintenance.snapshot(SnapshotRequest {}).await?.into_inner();
        let first = rest.message().await?;
        Ok(SnapshotDownload { first, rest })
    }

    /// The size of the database, without the checksum.
    pub(super) fn total_bytes(&self) -> u64 {
        let Some(first) = &self.first else {
            return 0;
        };
        first
            .remaining_bytes
            .saturating_add(first.blob.len() as u64)
    }

    /// Returns the server's version. Does not sync the file.
    pub(super) async fn write_to(
        mut self,
        file: &File,
        mut progress: Option<ProgressBar>,
    ) -> Result<String, CallError> {
        let write_error = |error: io::Error| format!("could not write snapshot: {error}");
        let total_bytes = self.total_bytes();
        let mut file = BufWriter::with_capacity(1 << 20, file);

        let mut hasher = digest::Context::new(&SHA256);
        let mut version = String::new();
        let (mut last, mut saved_bytes) = (bytes::Bytes::new(), 0);
        let mut next = self.first;
        while let Some(piece) = next {
            // Hash each message only when the next arrives, because the last one is the checksum.
            hasher.update(&last);
            file.write_all(&piece.blob).map_err(write_error)?;
            saved_bytes += piece.blob.len() as u64;
            if let Some(progress) = &mut progress {
                progress.show(saved_bytes as f64 / total_bytes.max(1) as f64, || {
                    format!("of {} MB", total_bytes / 1_000_000)
                });
            }
            version = piece.version;
            last = piece.blob;
            next = self.rest.message().await?;
        }

        if last.len() != CHECKSUM_LEN || last != hasher.finish().as_ref() {
            return Err(CallError::other(
                "the checksum of the snapshot is missing or wrong",
            ));
        }
        file.flush().map_err(write_error)?;
        Ok(version)
    }
}
