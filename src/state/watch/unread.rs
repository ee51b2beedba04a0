//! Events that are queued by their position in the store, and read only when they are sent.
//!
//! There are two kinds: an event whose large previous value a watcher wants, and the events of a
//! revision that is too large for memory. So neither the apply thread nor a queue holds these
//! values.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::past::PastReader;
use super::source::EventLog;
use crate::state::mvcc::{EventRun, ReadError};

/// A place in a response's events that must be filled from the store.
pub(super) struct EventGap {
    /// The element at this position is the event without its previous value, if that is all that
    /// it lacks. Otherwise it is empty.
    pub(super) position: usize,
    pub(super) run: EventRun,
}

/// All gaps of one response, in order.
pub(super) struct EventGaps {
    pub(super) gaps: Vec<EventGap>,
    pub(super) with_prev: bool,
    pub(super) reader: PastReader,
}

/// The events of one response that are not sent yet.
pub(crate) struct UnreadEvents {
    parts: VecDeque<Part>,
    with_prev: bool,
    reader: PastReader,
    held: Option<Arc<dyn EventLog>>,
}

struct Part {
    /// Sent if there is no `run`, or if a compaction has taken the previous value (WAT-19).
    in_memory: Bytes,
    run: Option<EventRun>,
}

impl Part {
    fn lacks_only_prev(&self) -> bool {
        self.run.is_some() && !self.in_memory.is_empty()
    }
}

/// Where a part's events come from.
enum PartSource<'a> {
    Memory(Bytes),
    Log(&'a dyn EventLog, &'a EventRun),
}

impl UnreadEvents {
    pub(super) fn new(events: Vec<Bytes>, gaps: EventGaps) -> UnreadEvents {
        let to_part = |in_memory| Part {
            in_memory,
            run: None,
        };
        let mut parts: VecDeque<Part> = events.into_iter().map(to_part).collect();
        for gap in gaps.gaps {
            parts[gap.position].run = Some(gap.run);
        }
        UnreadEvents {
            parts,
            with_prev: gaps.with_prev,
            reader: gaps.reader,
            held: None,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// The revision of the next event that must be read from the store.
    pub(crate) fn stored_revision(&self) -> Option<i64> {
        let mut runs = self.parts.iter().filter_map(|part| part.run.as_ref());
        runs.next().map(|run| run.revision)
    }

    /// Keeps the events readable, even if their history is dropped. That delays the freeing of disk
    /// space, so call [`Self::release_history`] before waiting for a client.
    pub(crate) fn hold_history(&mut self) {
        if self.held.is_none()
            && let Some(revision) = self.stored_revision()
        {
            // The next read meets an error again, and reports it.
            self.held = self.reader.0.log_with(revision).ok();
        }
    }

    pub(crate) fn release_history(&mut self) {
        self.held = None;
    }

    /// Visits the encoded length of each event, and reads no large value.
    pub(crate) fn visit_lens(&self, visit: &mut dyn FnMut(usize)) -> Result<(), ReadError> {
        let mut log = self.held.clone();
        for part in &self.parts {
            match self.source_of(part, &mut log)? {
                PartSource::Memory(event) => visit(event.len()),
                PartSource::Log(log, run) => {
                    log.scan(run, self.with_prev, &mut |event| visit(event.len))?;
                }
            }
        }
        Ok(())
    }

    /// Reads the first events, until they have reached `max_bytes`. They stay in this list.
    pub(crate) fn peek(&self, max_bytes: usize) -> Result<Vec<Bytes>, ReadError> {
        let mut log = self.held.clone();
        let mut events = Vec::new();
        let mut bytes = 0;
        for part in &self.parts {
            if bytes >= max_bytes {
                break;
            }
            let first = events.len();
            match self.source_of(part, &mut log)? {
                PartSource::Memory(event) => events.push(event),
                PartSource::Log(log, run) => {
                    let runs = std::slice::from_ref(run);
                    events.extend(log.read(runs, self.with_prev, max_bytes - bytes)?);
                    if part.lacks_only_prev() {
                        self.reader.0.recent.add(run, events[first].clone());
                    }
                }
            }
            bytes += events[first..].iter().map(Bytes::len).sum::<usize>();
        }
        Ok(events)
    }

    /// Removes the first `count` events.
    pub(crate) fn skip(&mut self, mut count: usize) {
        while count > 0 {
            let part = self
                .parts
                .front_mut()
                .expect("only read events are skipped");
            match &mut part.run {
                Some(run) if run.subs.len() > count => {
                    run.subs.start += count as u32;
                    return;
                }
                Some(run) => count -= run.subs.len(),
                None => count -= 1,
            }
            self.parts.pop_front();
        }
    }

    /// Reads the values of the first events and of the `later` ones into the store's cache. Reading
    /// them together keeps a stream from waiting for a slow disk once for each event.
    pub(crate) fn prefetch(&self, later: Vec<EventRun>, max_runs: usize, max_bytes: usize) {
        let own = self.parts.iter().filter_map(|part| part.run.clone());
        let mut runs: Vec<EventRun> = own.chain(later).take(max_runs).collect();
        // Each event is read again when it is sent, and any error is reported then.
        if let Some(first) = runs.first()
            && let Ok(log) = self.reader.0.log_with(first.revision)
        {
            runs.retain(|run| (log.compacted_revision()..=log.revision()).contains(&run.revision));
            let _ = log.read(&runs, self.with_prev, max_bytes);
        }
    }

    /// `log` is the log that the earlier parts came from, if any.
    fn source_of<'a>(
        &self,
        part: &'a Part,
        log: &'a mut Option<Arc<dyn EventLog>>,
    ) -> Result<PartSource<'a>, ReadError> {
        let Some(run) = &part.run else {
            return Ok(PartSource::Memory(part.in_memory.clone()));
        };
        if part.lacks_only_prev()
            && let Some(event) = self.reader.0.recent.get(run)
        {
            return Ok(PartSource::Memory(event));
        }
        let has_run = |log: &Arc<dyn EventLog>| {
            log.compacted_revision() < run.revision && run.revision <= log.revision()
        };
        let log = match log.take().filter(has_run) {
            Some(same) => log.insert(same),
            None => log.insert(self.reader.0.log_with(run.revision)?),
        };
        if run.revision <= log.compacted_revision() && part.lacks_only_prev() {
            return Ok(PartSource::Memory(part.in_memory.clone()));
        }
        Ok(PartSource::Log(&**log, run))
    }
}
