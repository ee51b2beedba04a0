//! Checks watches against the nine rules of etcd's robustness suite, and stele's rule on headers.
//!
//! | rule | requirement |
//! |---|---|
//! | filter | only the requested keys, types and revisions; no progress before the start revision |
//! | ordered | the revisions of events and progress never decrease |
//! | unique | no event arrives twice |
//! | atomic | a revision arrives in one response, or in consecutive fragments |
//! | reliable | no gaps; a watch is cancelled only if its next revision is compacted |
//! | resumable | a watch begins with the first event at or after its start revision |
//! | bookmarkable | progress follows all events up to its revision |
//! | prev_kv | the previous value is sent exactly when requested, unless it is compacted |
//! | is-create | create revision, version and value match the history |
//! | header | no event up to the header's revision follows a response with events |
//!
//! Each stream is compared with the history event by event. Missing events at the end of a stream
//! are caught by the trial, which ends only when every watcher has reached the last revision.

use std::time::Duration;

use stele::proto::client::mvccpb::Event;

use super::linear::Sighting;
use crate::record::{Content, Response, Spec, Watch};
use crate::support::history::{History, is_in_range, is_put, key_of, revision_of};

/// Counts of the checked items.
#[derive(Clone, Copy, Debug, Default)]
pub struct Compared {
    pub streams: usize,
    pub events: usize,
    pub fragments: usize,
    pub progress: usize,
    pub compacted: usize,
}

/// The cases in which data may be missing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Allowances {
    /// The highest revision in any compaction request.
    pub compacted: i64,
    /// The number of event responses at the start of a watch that may lack previous values. stele
    /// needs no such allowance, but etcd starts a watch before it records the `prev_kv` option
    /// (3.7.3, v3rpc/watch.go).
    pub bare_responses: usize,
    /// Turns off the rule on headers, which etcd does not keep (WAT-25).
    pub may_header_be_ahead: bool,
}

pub fn check(
    history: &History,
    watches: &[Watch],
    allowances: Allowances,
) -> Result<Compared, String> {
    let mut compared = Compared::default();
    for watch in watches {
        let mut reader = Reader {
            history,
            spec: &watch.spec,
            allowances,
            responses: 0,
            start: watch.start_revision,
            expected: Vec::new(),
            sent: 0,
            is_open: false,
            progress: 0,
        };
        for (index, response) in watch.responses.iter().enumerate() {
            let checked = reader.check(response, &mut compared);
            checked.map_err(|broken| {
                format!(
                    "{broken}\n  in response {index} of watcher {} at member {} from {} with {:?}",
                    watch.watcher, watch.member, watch.start_revision, watch.spec
                )
            })?;
        }
        compared.streams += 1;
    }
    Ok(compared)
}

/// The revisions that watchers observed, with their times.
pub fn sightings(watches: &[Watch]) -> Vec<Sighting> {
    let newest = |response: &Response| -> Option<(Duration, i64)> {
        let revision = match &response.content {
            Content::Events { events, .. } => events.last().map(revision_of)?,
            Content::Progress | Content::Created => response.revision,
            Content::Compacted { .. } | Content::Canceled { .. } => return None,
        };
        Some((response.received, revision))
    };
    watches
        .iter()
        .flat_map(|watch| watch.responses.iter().filter_map(newest))
        .collect()
}

fn matches(spec: &Spec, event: &Event) -> bool {
    let is_wanted = if is_put(event) {
        !spec.is_without_puts
    } else {
        !spec.is_without_deletes
    };
    is_wanted && is_in_range(key_of(event), &spec.key, &spec.end)
}

/// The checker's position in one stream.
struct Reader<'a> {
    history: &'a History,
    spec: &'a Spec,
    allowances: Allowances,
    /// The number of event responses so far.
    responses: usize,
    /// The first revision asked for.
    start: i64,
    /// All events that the stream should contain.
    expected: Vec<&'a Event>,
    /// How many of the expected events have arrived.
    sent: usize,
    /// The last response was a fragment, so more must follow.
    is_open: bool,
    progress: i64,
}

impl<'a> Reader<'a> {
    fn check(&mut self, response: &Response, compared: &mut Compared) -> Result<(), String> {
        let is_first = self.expected.is_empty() && self.sent == 0 && self.progress == 0;
        match &response.content {
            Content::Created => {
                if self.start == 0 {
                    self.start = response.revision + 1;
                }
                self.expect();
                Ok(())
            }
            Content::Events { events, is_partial } => {
                if is_first && self.start == 0 {
                    return Err("events came before the watch was created".to_owned());
                }
                compared.events += events.len();
                compared.fragments += usize::from(*is_partial);
                self.check_events(response, events, *is_partial)
            }
            Content::Progress => {
                compared.progress += 1;
                self.check_progress(response.revision)
            }
            Content::Compacted { compact_revision } => {
                compared.compacted += 1;
                self.check_compacted(*compact_revision)
            }
            Content::Canceled { reason } => Err(format!("reliable: cancelled, since {reason:?}")),
        }
    }

    fn expect(&mut self) {
        let events = self
            .history
            .revisions()
            .skip_while(|(revision, _)| *revision < self.start)
            .flat_map(|(_, events)| events);
        let spec = self.spec;
        self.expected = events.filter(|event| matches(spec, event)).collect();
    }

    /// The revision of the last received event.
    fn newest(&self) -> i64 {
        let last = self.sent.checked_sub(1);
        last.map_or(0, |last| revision_of(self.expected[last]))
    }

    fn check_events(
        &mut self,
        response: &Response,
        events: &[Event],
        is_partial: bool,
    ) -> Result<(), String> {
        if is_partial && !self.spec.is_fragmented {
            return Err("atomic: a fragment that was not asked for".to_owned());
        }
        self.responses += 1;
        for event in events {
            let revision = revision_of(event);
            if revision > self.history.last() {
                // The event is past the end of the history.
                return Ok(());
            }
            if revision > response.revision {
                return Err(format!(
                    "ordered: revision {revision} under a header of {}",
                    response.revision
                ));
            }
            if !matches(self.spec, event) || revision < self.start {
                return Err(format!("filter: {event:?} was not asked for"));
            }
            match self.expected.get(self.sent) {
                Some(expected) if is_same(expected, event) => {
                    self.check_content(expected, event)?;
                }
                expected => return Err(self.misplaced(event, expected.copied())),
            }
            self.sent += 1;
        }
        self.is_open = is_partial;
        match self.expected.get(self.sent).filter(|_| !is_partial) {
            Some(next) if revision_of(next) == self.newest() => Err(format!(
                "atomic: {next:?} does not come with its revision but later"
            )),
            Some(next)
                if revision_of(next) <= response.revision
                    && !self.allowances.may_header_be_ahead =>
            {
                Err(format!(
                    "header: {} is ahead of {next:?}",
                    response.revision
                ))
            }
            _ => Ok(()),
        }
    }

    /// Describes which rule an unexpected event breaks.
    fn misplaced(&self, event: &Event, expected: Option<&Event>) -> String {
        let was_sent = self.expected[..self.sent]
            .iter()
            .any(|sent| is_same(sent, event));
        let comes_later = self.expected[self.sent..]
            .iter()
            .any(|later| is_same(later, event));
        let rule = if was_sent {
            "unique (or ordered)"
        } else if comes_later && self.sent == 0 {
            "resumable"
        } else if comes_later {
            "reliable"
        } else {
            "is-create (or invented)"
        };
        format!("{rule}: {event:?} instead of {expected:?}")
    }

    fn check_content(&self, expected: &Event, event: &Event) -> Result<(), String> {
        if event.kv != expected.kv {
            return Err(format!("is-create: {event:?} instead of {expected:?}"));
        }
        let is_right = if self.spec.has_previous {
            // The previous value is read at the revision before the event. If that revision is
            // compacted, the value may be missing.
            let may_lack = revision_of(event) - 1 < self.allowances.compacted
                || self.responses <= self.allowances.bare_responses;
            event.prev_kv == expected.prev_kv || (event.prev_kv.is_none() && may_lack)
        } else {
            event.prev_kv.is_none()
        };
        if is_right {
            Ok(())
        } else {
            Err(format!("prev_kv: {event:?} instead of {expected:?}"))
        }
    }

    fn check_progress(&mut self, revision: i64) -> Result<(), String> {
        if self.is_open {
            return Err("atomic: progress between the fragments of a revision".to_owned());
        }
        if self.start > 0 && revision < self.start - 1 {
            return Err(format!(
                "filter: progress at {revision} before the first revision asked for"
            ));
        }
        if revision < self.progress || revision < self.newest() {
            return Err(format!(
                "ordered: progress at {revision} after {} and events of {}",
                self.progress,
                self.newest()
            ));
        }
        if let Some(missing) = self.expected.get(self.sent)
            && revision_of(missing) <= revision
        {
            return Err(format!(
                "bookmarkable: progress at {revision} ahead of {missing:?}"
            ));
        }
        self.progress = revision;
        Ok(())
    }

    /// Checks a cancellation for compaction: the revision after the last event must really be
    /// compacted. Progress responses are ignored, because a member may track a watch's position by
    /// its events alone.
    fn check_compacted(&self, compact_revision: i64) -> Result<(), String> {
        let next = self.start.max(self.newest() + 1);
        if compact_revision <= next || compact_revision > self.allowances.compacted {
            return Err(format!(
                "reliable: cancelled for compaction of {compact_revision}, {next} came next, \
                 and {} was compacted",
                self.allowances.compacted
            ));
        }
        Ok(())
    }
}

/// Whether two events have the same key, revision and type.
fn is_same(one: &Event, other: &Event) -> bool {
    revision_of(one) == revision_of(other)
        && key_of(one) == key_of(other)
        && is_put(one) == is_put(other)
}
