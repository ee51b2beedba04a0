//! Reads every file once per `--stele-scrub-period`, so that damage is found while peers are sound.
//!
//! A pass goes from the newest file of the store to the oldest, and ends with the log. Each file is
//! followed by a pause for its share of the period. The position and the end of the pause are on
//! disk, so restarts neither repeat nor delay anything.

use std::time::Duration;

use tokio::time::sleep;
use tracing::warn;

use super::MemberData;
use super::records::unix_time;
use crate::metrics;
use crate::state::storage::StorageError;
use crate::state::storage::data_dir::MarkerFile;

/// The pause between two passes is about this share of the period.
const BREAK: f64 = 0.05;

/// Shorter pauses are added up, because each costs a durable write.
const MIN_PAUSE: Duration = Duration::from_millis(200);

pub(in crate::node) async fn run(member: MemberData, period: Duration) {
    let note = member
        .blocking(|it| it.markers.read(MarkerFile::Scrub))
        .await;
    let mut below = u64::MAX;
    match note.as_deref().and_then(parse) {
        Some((number, due)) => {
            below = number;
            // The clock may have gone back, or the period may have been shortened.
            sleep(due.saturating_sub(unix_time()).min(period)).await;
        }
        // Members that start together do not read together.
        None => {
            let share = BREAK * rand::random_range(0.5..1.5);
            pause(&member, below, period.mul_f64(share)).await;
        }
    }
    loop {
        let rest = pass(&member, period.mul_f64(1.0 - BREAK), below).await;
        below = u64::MAX;
        pause(
            &member,
            below,
            (rest + period.mul_f64(BREAK)).max(MIN_PAUSE),
        )
        .await;
    }
}

/// Verifies the files whose number is less than `below`. Returns the pause that is still due.
async fn pass(member: &MemberData, period: Duration, below: u64) -> Duration {
    let files = unless_failed(member.blocking(|it| it.engine.files()).await);
    let total_bytes: u64 = files.iter().map(|file| file.bytes).sum();
    let mut due = if files.is_empty() {
        period
    } else {
        Duration::ZERO
    };
    for file in files.into_iter().rev().filter(|file| file.number < below) {
        if due >= MIN_PAUSE {
            pause(member, file.number + 1, std::mem::take(&mut due)).await;
        }
        due += period.mul_f64(file.bytes as f64 / total_bytes as f64);
        let read = member
            .blocking(move |it| it.engine.verify_file(&file))
            .await;
        metrics::STELE_SCRUB_BYTES_TOTAL.inc_by(unless_failed(read));
    }
    unless_failed(member.blocking(|it| it.engine.verify_old_files()).await);
    if let Err(error) = member.blocking(|it| it.log.verify()).await {
        warn!(%error, "the scrub cannot read the raft log");
    }
    metrics::STELE_SCRUB_PASSES_TOTAL.inc();
    due
}

/// Damage has marked the store, and `containing` logs it.
fn unless_failed<T: Default>(outcome: Result<T, StorageError>) -> T {
    outcome.unwrap_or_else(|error| {
        if !error.is_damage() {
            warn!(%error, "the scrub cannot read a file of the store");
        }
        T::default()
    })
}

async fn pause(member: &MemberData, below: u64, length: Duration) {
    let text = format!("{below} {}", (unix_time() + length).as_millis());
    if let Err(error) = member
        .blocking(move |it| it.markers.write(MarkerFile::Scrub, &text))
        .await
    {
        warn!(%error, "cannot record the progress of the scrub");
    }
    sleep(length).await;
}

fn parse(note: &str) -> Option<(u64, Duration)> {
    let (below, due) = note.split_once(' ')?;
    Some((
        below.parse().ok()?,
        Duration::from_millis(due.parse().ok()?),
    ))
}
