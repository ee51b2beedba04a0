//! Builds the reference history from the events that one watcher, the *collector*, received.
//!
//! The collector is an ordinary watcher and could be wrong. To catch that, the other checks compare
//! the history with every acknowledged write, with the members' contents, and with the collector's
//! own watch responses.

use crate::record::{Content, Watch};
use crate::support::history::{History, revision_of};

pub fn history<'a>(watches: impl IntoIterator<Item = &'a Watch>) -> Result<History, String> {
    let mut history = History::default();
    for response in watches.into_iter().flat_map(|watch| &watch.responses) {
        let events = match &response.content {
            Content::Events { events, .. } => events,
            Content::Compacted { .. } => return Err(format!("the collector got {response:?}")),
            _ => continue,
        };
        for events in events.chunk_by(|one, next| revision_of(one) == revision_of(next)) {
            let next = history.last() + 1;
            if revision_of(&events[0]) != next {
                return Err(format!(
                    "the collector was not sent revision {next}, but {events:?}"
                ));
            }
            history.push(events.to_vec())?;
        }
    }
    Ok(history)
}
