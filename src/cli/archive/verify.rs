//! `archive verify`: checks the lines, and compares the archive with a running cluster.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;

use super::place::{ArchivePlace, progress, scratch_in};
use super::time::parse_age;
use crate::archive::{self, ArchiveError, Bucket, Catalog, Line, Target, Time};
use crate::cli::client::{ClientOptions, NewestWrite};
use crate::cli::failure::{EXIT_ERROR, Failure};
use crate::cli::print;

/// A healthy writer needs a second for a write, or a few after an election.
const ARRIVAL_LIMIT: Duration = Duration::from_secs(15);

#[derive(Debug, Args)]
#[command(mut_arg("endpoints", |arg| arg.default_value(None).env(None).help(
    "Also restore the newest write of the cluster at these client URLs, and compare the hashes"
)))]
pub(in crate::cli) struct ArchiveVerify {
    #[command(flatten)]
    place: ArchivePlace,
    /// Begin with the oldest base, and not with the second newest
    #[arg(long)]
    all: bool,
    /// The line to verify [default: each line that no later one has replaced]
    #[arg(long)]
    line: Option<String>,
    /// The directory for the temporary store [default: TMPDIR]
    #[arg(long)]
    temp_dir: Option<PathBuf>,
    /// Fail if the writer has been silent or behind for this long
    #[arg(long, default_value = "5m", value_parser = parse_age, allow_hyphen_values = true)]
    max_age: Duration,
    /// Accept a line that no cluster writes any more
    #[arg(long, conflicts_with = "max_age")]
    ended: bool,
    #[command(flatten)]
    client: ClientOptions,
}

impl ArchiveVerify {
    pub(super) async fn run(self) -> Result<String, Failure> {
        let now = Time::now();
        let Catalog { bucket, lines } = self.place.read().await?;
        let chosen = match &self.line {
            Some(name) => vec![archive::choose(&lines, Some(name), Target::Newest)?],
            None => current(&lines),
        };
        let temp_dir = self.temp_dir.clone().unwrap_or_else(std::env::temp_dir);
        let scratch = scratch_in(&temp_dir)?;

        let mut failures = Vec::new();
        for line in chosen {
            let mut steps = String::new();
            let mut log_step = |step| steps += &format!("  {step}\n");
            let errors = self
                .check(&bucket, line, now, scratch.path(), &mut log_step)
                .await;
            print(&format!("line {}:\n{steps}", line.name()));
            for error in errors {
                failures.push(format!("line {}: {error}", line.name()));
            }
        }
        if !self.client.endpoints.is_empty() {
            match self.read_back(scratch.path()).await {
                Ok(summary) => _ = print(&summary),
                Err(failure) => failures.push(failure.text),
            }
        }

        if !failures.is_empty() {
            return Err(Failure::new(EXIT_ERROR, failures.join("\n")));
        }
        Ok("the archive is sound\n".to_owned())
    }

    async fn check(
        &self,
        bucket: &Bucket,
        line: &Line,
        now: Time,
        scratch: &Path,
        log_step: &mut dyn FnMut(String),
    ) -> Vec<ArchiveError> {
        let bases = if self.all { usize::MAX } else { 2 };
        let replayed =
            archive::verify(bucket, line, bases, scratch, &mut progress(), log_step).await;
        let max_age = if self.ended {
            Duration::MAX
        } else {
            self.max_age
        };
        let written = archive::check_writer(line, now, max_age).map(log_step);
        [replayed, written]
            .into_iter()
            .filter_map(Result::err)
            .collect()
    }

    /// Waits until the archive has the cluster's newest write, and compares the two states.
    async fn read_back(&self, scratch: &Path) -> Result<String, Failure> {
        let NewestWrite {
            cluster_id,
            index,
            revision,
            hash,
        } = self.client.newest_write().await?;

        let began = Instant::now();
        let mut compared = Vec::new();
        let mut reason =
            format!("it has not arrived within {ARRIVAL_LIMIT:?}; see the leader's log");
        loop {
            let has_timed_out = began.elapsed() > ARRIVAL_LIMIT;
            let Catalog { bucket, lines } = self.place.read().await?;
            // Earlier clusters can have had the same id.
            let own_lines = lines.iter().filter(|line| line.cluster_id() == cluster_id);
            for line in own_lines.rev() {
                let name = line.name().to_owned();
                let has_arrived = line
                    .stretches()
                    .last()
                    .is_some_and(|stretch| stretch.to.index >= index);
                if !has_arrived || compared.contains(&name) {
                    continue;
                }

                let restored =
                    archive::hash_at(&bucket, line, index, revision, scratch, &mut progress())
                        .await;
                reason = match restored {
                    Ok(found) if found == Some(hash) => {
                        let write = format!("the cluster's newest write, revision {revision}");
                        return Ok(format!(
                            "line {name} restores {write}, with the same hash, {}\n",
                            hash.0
                        ));
                    }
                    Ok(_) => format!("line {name} has other data"),
                    Err(error) => format!("line {name}: {error}"),
                };
                compared.push(name);
            }
            if has_timed_out {
                let text = format!(
                    "cannot read back revision {revision} of cluster {cluster_id:x}: {reason}"
                );
                return Err(Failure::new(EXIT_ERROR, text));
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    }
}

/// The lines that should have a writer. Prints the others.
fn current(lines: &[Line]) -> Vec<&Line> {
    let mut current = Vec::new();
    for line in lines {
        match line.replaced_by(lines) {
            Some(later) => {
                print(&format!(
                    "line {} is not checked, because line {} has replaced it\n",
                    line.name(),
                    later.name()
                ));
            }
            None => current.push(line),
        }
    }
    if current.len() > 1 {
        print("several lines are current, so a restore needs --line, and a founder would wait\n");
    }
    current
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::arguments::without_variables;

    #[test]
    fn a_negative_max_age_is_refused() {
        let read = |age: &str| {
            let command = ArchiveVerify::augment_args(clap::Command::new("verify"));
            let command = without_variables(command);
            command.try_get_matches_from(["verify", "file:///archive", "--max-age", age])
        };
        read("5m").unwrap();
        for age in ["-5m", " -1s"] {
            let error = read(age).unwrap_err().to_string();
            assert!(error.contains("cannot be negative"), "{error}");
        }
    }
}
