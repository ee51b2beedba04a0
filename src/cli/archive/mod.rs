//! `archive`: lists, restores and verifies a continuous backup. It needs no running member.

mod list;
mod time;

use std::ffi::OsString;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::thread;

use chrono::Local;
use clap::{Args, Subcommand};
use tempfile::{NamedTempFile, TempDir};
use tokio::signal::unix::{SignalKind, signal};

use super::failure::{EXIT_BAD_ARGS, EXIT_BAD_FEATURE, EXIT_ERROR, Failure};
use super::print;
use super::progress::ProgressBar;
use crate::archive::{self, Bucket, Line, Target, Time};
use crate::formats::entries::ENTRY_STACK_BYTES;

#[derive(Debug, Subcommand)]
pub(super) enum ArchiveTool {
    /// Shows which times and revisions can be restored, and any gaps or forks
    List(ArchivePlace),
    /// Writes the state of one moment to a snapshot file
    Restore(ArchiveRestore),
    /// Replays the archive up to its newest base, compares the hashes, and replays the rest
    Verify(ArchiveVerify),
}

#[derive(Debug, Args)]
pub(super) struct ArchivePlace {
    /// The archive, as in --stele-archive
    url: String,
    /// The key of an encrypted archive, as in --stele-archive-key-file
    #[arg(
        long,
        alias = "stele-archive-key-file",
        env = "ETCD_STELE_ARCHIVE_KEY_FILE"
    )]
    key_file: Option<OsString>,
}

#[derive(Debug, Args)]
pub(super) struct ArchiveRestore {
    #[command(flatten)]
    place: ArchivePlace,
    /// The snapshot file to create. Its directory needs room for a temporary store too
    file: PathBuf,
    /// Restore this revision [default: the newest]
    #[arg(long, alias = "rev", value_parser = clap::value_parser!(i64).range(1..))]
    revision: Option<i64>,
    /// Restore this time: 2026-12-28T14:30:00Z, a local time such as 14:30, or "10m ago"
    #[arg(long, conflicts_with = "revision", value_parser = parse_time)]
    time: Option<Time>,
    /// The line to use, if the archive has several; see `archive list`
    #[arg(long)]
    line: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct ArchiveVerify {
    #[command(flatten)]
    place: ArchivePlace,
    /// Begin with the oldest base, and not with the second newest
    #[arg(long)]
    all: bool,
    /// The line to verify [default: the newest line of each cluster]
    #[arg(long)]
    line: Option<String>,
    /// The directory for the temporary store [default: TMPDIR]
    #[arg(long)]
    temp_dir: Option<PathBuf>,
}

fn parse_time(text: &str) -> Result<Time, String> {
    /// A time from `archive list` may be ahead of this machine's clock.
    const CLOCK_SKEW_MS: i64 = 60_000;
    match time::parse_time(text, Local::now())? {
        time if time.0 > Time::now().0 + CLOCK_SKEW_MS => Err(format!("{time} is in the future")),
        time => Ok(time),
    }
}

impl ArchiveTool {
    /// Returns the text for stdout.
    pub(super) fn run(self, is_json: bool) -> Result<String, Failure> {
        let work = move || {
            let mut builder = tokio::runtime::Builder::new_multi_thread();
            builder
                .worker_threads(2)
                .enable_all()
                .build()?
                .block_on(async {
                    match self {
                        ArchiveTool::List(place) if is_json => {
                            Ok(list::json(&place.read().await?.1))
                        }
                        ArchiveTool::List(place) => Ok(list::text(&place.read().await?.1)),
                        ArchiveTool::Restore(options) => options.run(is_json).await,
                        ArchiveTool::Verify(_) if is_json => {
                            let text = "unsupported output format: archive verify prints only text";
                            Err(Failure::new(EXIT_BAD_FEATURE, text))
                        }
                        ArchiveTool::Verify(options) => options.run().await,
                    }
                })
        };
        let thread = thread::Builder::new().stack_size(ENTRY_STACK_BYTES);
        let outcome = thread.spawn(work)?.join();
        outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

impl ArchivePlace {
    async fn read(&self) -> Result<(Bucket, Vec<Line>), Failure> {
        // An empty variable means no key, as it does for the server.
        let key_file = self.key_file.as_ref().filter(|path| !path.is_empty());
        let bucket = Bucket::open(&self.url, key_file.map(Path::new))?;
        let lines = archive::read_lines(&bucket).await?;
        Ok((bucket, lines))
    }
}

impl ArchiveRestore {
    async fn run(self, is_json: bool) -> Result<String, Failure> {
        let path = &self.file;
        if path.symlink_metadata().is_ok() {
            let text = format!("{path:?} exists; remove it, or choose another name");
            return Err(Failure::new(EXIT_BAD_ARGS, text));
        }
        if path.as_os_str() == "-" || path.to_string_lossy().ends_with('/') {
            let text = format!("{path:?} is not the name of a file; give one such as out.db");
            return Err(Failure::new(EXIT_BAD_ARGS, text));
        }
        let target = self.revision.map(Target::Revision);
        let target = target
            .or(self.time.map(Target::Time))
            .unwrap_or(Target::Newest);
        let (bucket, lines) = self.place.read().await?;
        let line = archive::choose(&lines, self.line.as_deref(), target)?;

        let absolute = std::path::absolute(path)?;
        let dir = absolute.parent().unwrap_or(&absolute);
        let (scratch, mut progress) = (scratch_in(dir)?, ProgressBar::new());
        let file = NamedTempFile::new_in(&scratch)?;
        let mut report = |step: &str, part| progress.show(part, || format!("{step:<20}"));
        let restoring = archive::restore(
            &bucket,
            line,
            target,
            file.as_file(),
            scratch.path(),
            &mut report,
        );
        let moment = restoring.await?;
        let saved = file.persist(path).map_err(|error| error.error);
        let saved = saved.and_then(|_| File::open(dir)?.sync_all());
        saved
            .map_err(|error| Failure::new(EXIT_ERROR, format!("cannot write {path:?}: {error}")))?;
        Ok(match is_json {
            true => format!("{}\n", list::of_moment(moment)),
            false => format!("restored {moment} to {}\n", path.display()),
        })
    }
}

impl ArchiveVerify {
    async fn run(self) -> Result<String, Failure> {
        let (bucket, lines) = self.place.read().await?;
        let chosen = match &self.line {
            Some(name) => vec![archive::choose(&lines, Some(name), Target::Newest)?],
            None => Vec::from_iter(lines.iter().filter(|line| is_newest(line, &lines))),
        };
        let scratch = scratch_in(&self.temp_dir.unwrap_or_else(std::env::temp_dir))?;
        let (bases, mut failures) = (if self.all { usize::MAX } else { 2 }, Vec::new());
        for line in chosen {
            let (mut progress, mut steps) = (ProgressBar::new(), String::new());
            let mut report = |step: &str, part| progress.show(part, || format!("{step:<20}"));
            let mut tell = |step| steps += &format!("  {step}\n");
            let outcome =
                archive::verify(&bucket, line, bases, scratch.path(), &mut report, &mut tell).await;
            drop(progress);
            print(&format!("line {}:\n{steps}", line.name()));
            failures.extend(
                outcome
                    .err()
                    .map(|error| format!("line {}: {error}", line.name())),
            );
        }
        match failures.is_empty() {
            true => Ok("the archive is sound\n".to_owned()),
            false => Err(Failure::new(EXIT_ERROR, failures.join("\n"))),
        }
    }
}

/// Whether no line of the same cluster has been written to later.
fn is_newest(line: &Line, lines: &[Line]) -> bool {
    let mut same = lines
        .iter()
        .filter(|it| it.cluster_id() == line.cluster_id());
    same.all(|it| it.span().to.time() <= line.span().to.time())
}

/// A temporary directory that is removed after Ctrl-C too, because it may be very large.
fn scratch_in(dir: &Path) -> Result<TempDir, Failure> {
    let unwritable = |error| Failure::new(EXIT_ERROR, format!("cannot write to {dir:?}: {error}"));
    let scratch = TempDir::with_prefix_in("stele-replay-", dir).map_err(unwritable)?;
    for kind in [SignalKind::interrupt(), SignalKind::terminate()] {
        let (mut signals, path) = (signal(kind)?, scratch.path().to_owned());
        tokio::spawn(async move {
            if signals.recv().await.is_some() {
                if let Err(error) = std::fs::remove_dir_all(&path) {
                    eprintln!("cannot remove {path:?}: {error}");
                }
                exit_at_once(128 + kind.as_raw_value());
            }
        });
    }
    Ok(scratch)
}

/// Skips RocksDB's global destructors, which would run while the replay still uses it.
#[allow(unsafe_code, reason = "the standard library has no `_exit`")]
fn exit_at_once(code: i32) -> ! {
    // SAFETY: `_exit` only ends the process.
    unsafe { libc::_exit(code) }
}
