//! `archive restore`, and the part of `snapshot restore` that reads an archive.

use std::fs::File;
use std::path::{Path, PathBuf};

use chrono::Local;
use clap::Args;
use tempfile::NamedTempFile;

use super::place::{ArchivePlace, progress, scratch_in};
use super::{list, time};
use crate::archive::{self, Catalog, Line, Moment, SeenRevisions, Target, Time, USUAL_BUMP};
use crate::cli::failure::{EXIT_BAD_ARGS, EXIT_ERROR, Failure};
use crate::cli::scratch::ScratchDir;
use crate::logging::escape_controls;

/// A time from `archive list` may be ahead of this machine's clock, and a heartbeat behind it.
const CLOCK_SKEW_MS: i64 = 60_000;

#[derive(Debug, Args)]
pub(in crate::cli) struct ArchiveRestore {
    #[command(flatten)]
    place: ArchivePlace,
    /// The snapshot file to create. Its directory needs room for a temporary store too
    file: PathBuf,
    #[command(flatten)]
    moment: ArchiveMoment,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct ArchiveMoment {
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

fn parse_time(text: &str) -> Result<Time, String> {
    let time = time::parse_time(text, Local::now())?;
    if time.0 > Time::now().0 + CLOCK_SKEW_MS {
        return Err(format!("{time} is in the future"));
    }
    Ok(time)
}

impl ArchiveMoment {
    pub(in crate::cli) fn is_given(&self) -> bool {
        self.revision.is_some() || self.time.is_some() || self.line.is_some()
    }

    fn target(&self) -> Target {
        if let Some(revision) = self.revision {
            return Target::Revision(revision);
        }
        self.time.map_or(Target::Newest, Target::Time)
    }

    pub(in crate::cli) fn line<'a>(&self, lines: &'a [Line]) -> Result<&'a Line, Failure> {
        Ok(archive::choose(lines, self.line.as_deref(), self.target())?)
    }

    /// Writes a snapshot file into a temporary directory below `dir`.
    pub(in crate::cli) async fn restore(
        &self,
        Catalog { bucket, lines }: &Catalog,
        dir: &Path,
    ) -> Result<(ScratchDir, NamedTempFile, Moment), Failure> {
        let target = self.target();
        let line = self.line(lines)?;
        let scratch = scratch_in(dir)?;
        let file = NamedTempFile::new_in(scratch.path())?;
        let moment = archive::restore(
            bucket,
            line,
            target,
            file.as_file(),
            scratch.path(),
            &mut progress(),
        )
        .await?;

        // A restore that ends with the line may lack writes that the user expects.
        if self.revision.is_none() && moment.index >= line.span().to.index {
            let end = line.complete_at();
            if let Err(error) = archive::check_restorable(bucket, line) {
                eprintln!("Warning: {}", escape_controls(&error.to_string()));
            } else if self.time.is_some_and(|time| time.0 > end.0 + CLOCK_SKEW_MS) {
                eprintln!(
                    "Warning: the archive knows nothing after {end}, so any later writes are missing"
                );
            }
        }
        Ok((scratch, file, moment))
    }
}

impl ArchiveRestore {
    pub(super) async fn run(self, is_json: bool) -> Result<String, Failure> {
        let path = &self.file;
        if path.symlink_metadata().is_ok() {
            let text = format!("{path:?} exists; remove it, or choose another name");
            return Err(Failure::new(EXIT_BAD_ARGS, text));
        }
        if path.as_os_str() == "-" || path.to_string_lossy().ends_with('/') {
            let text = format!("{path:?} is not the name of a file; give one such as out.db");
            return Err(Failure::new(EXIT_BAD_ARGS, text));
        }

        let absolute = std::path::absolute(path)?;
        let dir = absolute.parent().unwrap_or(&absolute);
        let catalog = self.place.read().await?;
        let (_scratch, file, moment) = self.moment.restore(&catalog, dir).await?;
        let unwritable =
            |error| Failure::new(EXIT_ERROR, format!("cannot write {path:?}: {error}"));
        file.persist(path)
            .map_err(|failed| unwritable(failed.error))?;
        File::open(dir)
            .and_then(|dir| dir.sync_all())
            .map_err(unwritable)?;

        // The file keeps its revision and history, because it also serves to look at the past.
        let highest = SeenRevisions::highest_of(&catalog.lines);
        let seen = SeenRevisions::now(highest, self.moment.line(&catalog.lines)?);
        if moment.revision + USUAL_BUMP <= seen.possible {
            eprintln!(
                "Warning: clients may have seen revision {}; to restore a cluster from this file, \
                 pass --bump-revision {} --mark-compacted",
                seen.possible,
                seen.advised_bump(moment.revision)
            );
        }

        if is_json {
            return Ok(format!("{}\n", list::moment_json(moment)));
        }
        Ok(format!("restored {moment} to {}\n", path.display()))
    }
}
