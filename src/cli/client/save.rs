//! `snapshot save`: downloads a snapshot from a running member.
//!
//! The file stays in a temporary directory beside its final place until it is complete and synced.

use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use aws_lc_rs::digest::{self, SHA256};
use clap::Args;
use tonic::Streaming;

use super::{CallError, ClientOptions, Link};
use crate::cli::failure::{EXIT_BAD_ARGS, Failure};
use crate::cli::progress::ProgressBar;
use crate::cli::scratch::ScratchDir;
use crate::cli::snapshot_path::SnapshotPath;
use crate::formats::snapshot::{CHECKSUM_LEN, check_room};
use crate::proto::client::etcdserverpb::maintenance_client::MaintenanceClient;
use crate::proto::client::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use crate::state::storage::data_dir::parent_of;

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
        let version = self.client.run(async |link| save(link, path).await)?;
        let mut text = format!("Snapshot saved at {}\n", path.display());
        if !version.is_empty() {
            text += &format!("Server version {version}\n");
        }
        Ok(text)
    }
}

/// Downloads a snapshot to a file and returns the server's version.
async fn save(link: Link, path: &Path) -> Result<String, CallError> {
    let unwritable = |error| format!("could not open {} ({error})", path.display());
    let dir = parent_of(path);
    let scratch = ScratchDir::create_in(dir).map_err(unwritable)?;
    let part = scratch.path().join("snapshot");
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(0o600);
    let file = options.open(&part).map_err(unwritable)?;

    let download = SnapshotDownload::begin(link).await?;
    check_room(dir, download.total_bytes()).map_err(CallError::other)?;
    let version = download.write_to(&file, Some(ProgressBar::new())).await?;
    file.sync_all()
        .map_err(|error| format!("could not fsync snapshot: {error}"))?;

    std::fs::rename(&part, path).map_err(|error| {
        format!(
            "could not rename {} to {} ({error})",
            part.display(),
            path.display()
        )
    })?;
    Ok(version)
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
