//! Serves watches in the limit server, which stores nothing and so shows the best performance that
//! the transport and the client allow. Watches have no history. An event is encoded once and sent
//! to every stream that has a watcher for it.

use std::collections::HashMap;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use stele::internals::proto::etcdserverpb::watch_request::RequestUnion;
use stele::internals::proto::etcdserverpb::{ResponseHeader, WatchRequest, WatchResponse};
use stele::internals::proto::mvccpb::Event;
use tokio::sync::mpsc;

/// The capacity of a stream's queue. A full queue causes a panic. That should not happen, because
/// the benchmark has only a few puts in flight.
const STREAM_QUEUE: usize = 1 << 14;

/// The id in the answer to a progress request.
const ALL_WATCHERS: i64 = -1;

#[derive(Default)]
pub(super) struct Watches {
    by_key: Mutex<Watchers>,
}

#[derive(Default)]
struct Watchers {
    single: HashMap<Bytes, Vec<Watcher>>,
    ranges: Vec<(Bytes, Bytes, Watcher)>,
}

struct Watcher {
    id: i64,
    stream: mpsc::Sender<WatchResponse>,
}

impl Watches {
    /// Sends an event to the key's watchers, with its `prev_kv` whether they asked for it or not.
    pub(super) fn send(&self, key: &Bytes, header: ResponseHeader, event: impl FnOnce() -> Event) {
        let mut watchers = self.by_key.lock();
        let Watchers { single, ranges } = &mut *watchers;
        if single.is_empty() && ranges.is_empty() {
            return;
        }
        let event: Bytes = event().encode_to_vec().into();
        // `deliver` returns false if the watcher's stream is closed, which removes the watcher.
        let deliver = |watcher: &Watcher| {
            let response = WatchResponse {
                header: Some(header),
                watch_id: watcher.id,
                events: vec![event.clone()],
                ..WatchResponse::default()
            };
            match watcher.stream.try_send(response) {
                Ok(()) => true,
                Err(mpsc::error::TrySendError::Closed(_)) => false,
                Err(mpsc::error::TrySendError::Full(_)) => panic!("a watch queue is full"),
            }
        };
        if let Some(watchers) = single.get_mut(key) {
            watchers.retain(deliver);
        }
        ranges.retain(|(start, end, watcher)| !(*start <= *key && *key < *end) || deliver(watcher));
    }

    fn add(&self, key: Bytes, end: Bytes, watcher: Watcher) {
        let mut watchers = self.by_key.lock();
        if end.is_empty() {
            watchers.single.entry(key).or_default().push(watcher);
        } else {
            watchers.ranges.push((key, end, watcher));
        }
    }
}

/// One watch stream.
pub(super) struct WatchCall {
    sender: mpsc::Sender<WatchResponse>,
    pub(super) responses: mpsc::Receiver<WatchResponse>,
    next_id: i64,
}

impl WatchCall {
    pub(super) fn new() -> WatchCall {
        let (sender, responses) = mpsc::channel(STREAM_QUEUE);
        WatchCall {
            sender,
            responses,
            next_id: 0,
        }
    }

    pub(super) fn respond(
        &mut self,
        request: WatchRequest,
        watches: &Watches,
        header: Option<ResponseHeader>,
    ) -> WatchResponse {
        let create = match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => create,
            Some(RequestUnion::ProgressRequest(_)) => {
                return WatchResponse {
                    header,
                    watch_id: ALL_WATCHERS,
                    ..WatchResponse::default()
                };
            }
            other => panic!("the limit does not serve {other:?}"),
        };
        let id = match create.watch_id {
            0 => self.next_id,
            id => id,
        };
        self.next_id = id + 1;
        let stream = self.sender.clone();
        watches.add(create.key, create.range_end, Watcher { id, stream });
        WatchResponse {
            header,
            watch_id: id,
            created: true,
            ..WatchResponse::default()
        }
    }
}
