//! Clients that watch all keys on one member and resume on another.
//!
//! Each revision must arrive once, complete, in order, and with the same events on every member. The
//! header of events or of progress must not be ahead of an event that has yet to arrive.

use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use prost::Message as _;
use stele::internals::mvcc::Store;
use stele::internals::watch::{Body, CreateRequest, Hub, Responses, StreamHandle};

use super::Fault;
use super::oracle::Oracle;

pub struct Watch {
    pub host: usize,
    stream: Option<Stream>,
    /// The first revision not yet delivered.
    pub next: i64,
    has_prev: bool,
}

struct Stream {
    life: u64,
    handle: StreamHandle,
    responses: Responses,
}

impl Watch {
    pub fn new(host: usize, has_prev: bool) -> Watch {
        Watch {
            host,
            stream: None,
            next: 2,
            has_prev,
        }
    }

    pub fn is_open(&self, life: u64) -> bool {
        self.stream
            .as_ref()
            .is_some_and(|stream| stream.life == life)
    }

    pub fn close(&mut self) {
        self.stream = None;
    }

    /// Resumes the watch on a member. `life` identifies that member's current process.
    pub fn open(&mut self, host: usize, life: u64, hub: &Hub) {
        self.host = host;
        let (handle, responses) = hub.open_stream();
        handle.create(CreateRequest {
            key: Bytes::from_static(b"\0"),
            range_end: Bytes::from_static(b"\0"),
            start_revision: self.next,
            progress_notify: true,
            prev_kv: self.has_prev,
            ..CreateRequest::default()
        });
        self.stream = Some(Stream {
            life,
            handle,
            responses,
        });
    }

    /// Triggers each kind of progress: eager, periodic and requested.
    pub fn ask_progress(&mut self, store: &Store, fault: Option<Fault>, oracle: &mut Oracle) {
        let Some(stream) = &self.stream else { return };
        if fault == Some(Fault::ProgressAhead) {
            // Reproduces etcd issue 15220.
            self.progress(store.revision(), oracle);
            return;
        }
        stream.handle.send_new_progress();
        stream.handle.tick();
        stream.handle.progress();
    }

    /// Receives and checks all queued responses. `planted_header` replaces the header of events.
    pub fn receive(&mut self, planted_header: Option<i64>, oracle: &mut Oracle) {
        let mut context = Context::from_waker(Waker::noop());
        while let Some(stream) = &mut self.stream {
            let Poll::Ready(response) = stream.responses.poll_recv(&mut context) else {
                return;
            };
            let Ok(response) = response else {
                self.close();
                return;
            };
            match response.body {
                Body::Created => {}
                Body::Events { events, .. } => {
                    self.events(&events, planted_header.unwrap_or(response.revision), oracle);
                }
                Body::Progress => self.progress(response.revision, oracle),
                Body::Compacted { compact_revision } => {
                    if compact_revision <= self.next || compact_revision > oracle.compacted {
                        let next = self.next;
                        oracle.fail(format!(
                            "a watch from {next} is told that {compact_revision} is compacted"
                        ));
                    }
                    self.next = compact_revision;
                    self.close();
                }
                Body::Canceled | Body::Refused(_) | Body::Denied(_) => {
                    oracle.fail(format!("a watch was ended: {:?}", response.body));
                    self.close();
                }
            }
        }
    }

    fn events(&mut self, events: &[Bytes], revision: i64, oracle: &mut Oracle) {
        let mut events = events.iter();
        while events.len() > 0 {
            let known = oracle.history.events(self.next).to_vec();
            if known.is_empty() {
                return oracle.fail(format!("a watch gets unknown events at {revision}"));
            }
            for mut expected in known {
                expected.prev_kv.take_if(|_| !self.has_prev);
                let expected = Bytes::from(expected.encode_to_vec());
                let found = events.next();
                // The event may lack its previous value if that value has been compacted.
                let is_as_expected = found == Some(&expected)
                    || self.next <= oracle.compacted
                        && found.is_some_and(|found| expected.starts_with(found));
                if !is_as_expected {
                    let next = self.next;
                    oracle.fail(format!(
                        "a watch gets {found:?} in {next}, not {expected:?}"
                    ));
                    return;
                }
            }
            self.next += 1;
            oracle.counts.watched += 1;
        }
        // Every revision has an event for this watch, so only one header is right.
        let last = self.next - 1;
        if revision != last {
            oracle.fail(format!(
                "a watch gets the header {revision} with events up to {last}"
            ));
        }
    }

    fn progress(&mut self, revision: i64, oracle: &mut Oracle) {
        oracle.counts.progress += 1;
        if revision >= self.next {
            let next = self.next;
            oracle.fail(format!(
                "a watch is told of progress to {revision}, but has no event of {next}"
            ));
        }
    }
}
