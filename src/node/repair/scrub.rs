//! Reads every file once per `--stele-scrub-period`, so that damage is found while peers are sound.
//!
//! A pass goes from the newest file of the store to the oldest, reads the log, and then compares the
//! current keys with their history. Each file is followed by a pause for its share of the period. The
//! position and the end of the pause are on disk, so restarts neither repeat nor delay anything.

use std::time::Duration;

use tokio::time::sleep;
use tracing::warn;

use super::records::unix_time;
use super::{MemberData, containing};
use crate::cluster::space::{BackgroundHashError, check_keys_in_background};
use crate::metrics;
use crate::state::mvcc::{ReadError, Store};
use crate::state::storage::data_dir::MarkerFile;
use crate::state::storage::{StorageError, WrongData};

/// The pause between two passes is about this share of the period.
const IDLE_SHARE: f64 = 0.05;

/// Shorter pauses are added up, because each costs a durable write.
const MIN_PAUSE: Duration = Duration::from_millis(200);

pub(in crate::node) async fn run(member: MemberData, store: Store, period: Duration) {
    let saved = member
        .blocking(|member| member.markers.read(MarkerFile::Scrub))
        .await;
    let mut below_number = u64::MAX;
    match saved.as_deref().and_then(parse_progress) {
        Some(progress) => {
            below_number = progress.below_number;
            // The clock may have gone back, or the period may have been shortened.
            let remaining = progress.resume_at.saturating_sub(unix_time());
            sleep(remaining.min(period)).await;
        }
        // Members that start together do not read together.
        None => {
            let share = IDLE_SHARE * rand::random_range(0.5..1.5);
            save_and_pause(&member, below_number, period.mul_f64(share)).await;
        }
    }

    loop {
        let rest = pass(&member, period.mul_f64(1.0 - IDLE_SHARE), below_number).await;
        check_keys(&member, &store).await;
        metrics::STELE_SCRUB_PASSES_TOTAL.inc();
        below_number = u64::MAX;
        let length = (rest + period.mul_f64(IDLE_SHARE)).max(MIN_PAUSE);
        save_and_pause(&member, below_number, length).await;
    }
}

/// Verifies the files whose number is less than `below_number`. Returns the pause that is still due.
async fn pass(member: &MemberData, period: Duration, below_number: u64) -> Duration {
    let files = log_or_default(member.blocking(|member| member.engine.files()).await);
    let total_bytes: u64 = files.iter().map(|file| file.bytes).sum();
    let mut due = if files.is_empty() {
        period
    } else {
        Duration::ZERO
    };

    let newest_first = files.into_iter().rev();
    for file in newest_first.filter(|file| file.number < below_number) {
        if due >= MIN_PAUSE {
            save_and_pause(member, file.number + 1, std::mem::take(&mut due)).await;
        }
        due += period.mul_f64(file.bytes as f64 / total_bytes as f64);
        let read = member
            .blocking(move |member| member.engine.verify_file(&file))
            .await;
        metrics::STELE_SCRUB_BYTES_TOTAL.inc_by(log_or_default(read));
    }

    let verified = member
        .blocking(|member| member.engine.verify_old_files())
        .await;
    log_or_default(verified);
    if let Err(error) = member.blocking(|member| member.log.verify()).await {
        warn!(%error, "the scrub cannot read the raft log");
    }
    due
}

/// Marks the store as wrong if two readings show that its keys do not follow from its history.
async fn check_keys(member: &MemberData, store: &Store) {
    const READINGS: u32 = 2;
    if member.engine.damage().is_some() {
        return;
    }
    for _ in 0..READINGS {
        match check_keys_in_background(store).await {
            // Such a row has passed its file's checksum, and still makes no sense.
            Ok(false)
            | Err(BackgroundHashError::Read(ReadError::Storage(StorageError::Corrupt {
                ..
            }))) => {}
            Ok(true) => return,
            Err(BackgroundHashError::Read(ReadError::Storage(error))) => {
                return log_or_default(Err(error));
            }
            Err(error) => return warn!(%error, "the scrub cannot check the keys"),
        }
    }

    let wrong = WrongData {
        finding: "its current keys differ from their history".to_owned(),
        majority: Vec::new(),
    };
    containing::mark_wrong(member, wrong).await;
}

/// Returns the default value after an error. It logs all errors but damage, which the engine has
/// recorded and `containing` logs.
fn log_or_default<T: Default>(outcome: Result<T, StorageError>) -> T {
    outcome.unwrap_or_else(|error| {
        if !error.is_damage() {
            warn!(%error, "the scrub cannot read a file of the store");
        }
        T::default()
    })
}

async fn save_and_pause(member: &MemberData, below_number: u64, length: Duration) {
    let text = format!("{below_number} {}", (unix_time() + length).as_millis());
    if let Err(error) = member
        .blocking(move |member| member.markers.write(MarkerFile::Scrub, &text))
        .await
    {
        warn!(%error, "cannot record the progress of the scrub");
    }
    sleep(length).await;
}

/// The content of [`MarkerFile::Scrub`].
struct SavedProgress {
    /// The files with a lower number than this are not verified yet.
    below_number: u64,
    /// The Unix time at which the pause ends.
    resume_at: Duration,
}

fn parse_progress(text: &str) -> Option<SavedProgress> {
    let (below_number, resume_at) = text.split_once(' ')?;
    Some(SavedProgress {
        below_number: below_number.parse().ok()?,
        resume_at: Duration::from_millis(resume_at.parse().ok()?),
    })
}
