//! Reads a member's log: notices when it is ready, shows its warnings and errors, and collects the
//! mistakes that it has found in requests.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, PipeReader};

use serde::Deserialize;
use tokio::sync::oneshot;

use super::stderr::Stderr;
use crate::api::mistakes::MISTAKE_MESSAGE;
use crate::cli::print::printable;

/// The log message of a member that has a leader and serves clients.
const READY_MESSAGE: &str = "ready to serve client requests";

/// Members never start at the same moment, so this warning is normal until a member is ready.
const EARLY_MESSAGE: &str = "failed to connect to a member";

/// A longer summary would not be read. The others have been shown as they happened.
const MAX_KEPT_MISTAKES: usize = 20;

/// The fields of a warning with [`MISTAKE_MESSAGE`].
#[derive(Deserialize)]
struct MistakeFields {
    mistake: String,
    key: Option<String>,
}

/// Returns the mistakes when the member has exited.
pub(super) fn read(
    name: &str,
    log: PipeReader,
    ready: oneshot::Sender<()>,
    stderr: &Stderr,
    shows_warnings: bool,
) -> BTreeSet<String> {
    let mut ready = Some(ready);
    let mut mistakes = BTreeSet::new();
    for line in BufReader::new(log).split(b'\n').map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line);
        let columns: Vec<&str> = line.split('\t').collect();
        if mistakes.len() < MAX_KEPT_MISTAKES {
            mistakes.extend(mistake_in(&columns));
        }
        let shown = match columns.as_slice() {
            [_, "info", _, READY_MESSAGE, ..] => {
                // Sending fails only if the start was given up.
                let _ = ready.take().map(|ready| ready.send(()));
                continue;
            }
            [_, "info", ..] => continue,
            [_, "warn", ..] if !shows_warnings => continue,
            [_, "warn", _, EARLY_MESSAGE, ..] if ready.is_some() => continue,
            [time, level, _caller, rest @ ..] => format!("{time} {level} {}", rest.join(" ")),
            // For example, the text of a panic.
            other => other.join(" "),
        };
        stderr.print_if_room(format!("{name}: {}\n", printable(shown.as_bytes())));
    }
    mistakes
}

fn mistake_in(columns: &[&str]) -> Option<String> {
    let [_, "warn", _, MISTAKE_MESSAGE, fields] = columns else {
        return None;
    };
    // A kill can cut the last line.
    let MistakeFields { mistake, key } = serde_json::from_str(fields).ok()?;
    Some(match key {
        Some(key) => format!("{mistake} (key \"{key}\")"),
        None => mistake,
    })
}
