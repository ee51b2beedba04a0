//! Measures writes beside idle watchers whose streams keep asking for progress, as kube-apiserver's
//! do during consistent reads.

use std::time::Duration;

use stele::internals::proto::etcdserverpb::watch_request::RequestUnion;
use stele::internals::proto::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest,
};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::measure::{Sample, Timing};
use crate::points::{self, Point};
use crate::target::Target;
use crate::wire::{WatchStream, Wire};

/// kube-apiserver's interval.
const REQUEST_INTERVAL: Duration = Duration::from_millis(100);

/// The streams are spread over the members, and each has its own connection.
#[derive(Clone, Copy, Debug)]
pub struct Askers {
    pub streams: usize,
    pub watchers_per_stream: i64,
}

pub async fn run(
    target: &Target,
    point: Point,
    askers: Askers,
    clients: usize,
    timing: Timing,
) -> Sample {
    let stop = CancellationToken::new();
    let mut asking = JoinSet::new();
    let members: Vec<_> = target.members().collect();
    for member in members.iter().cycle().take(askers.streams) {
        let wire = Wire::new(member.channel());
        let stream = open(wire, askers.watchers_per_stream).await;
        asking.spawn(keep_asking(stream, stop.clone()));
    }
    let sample = points::run(target, point, clients, timing).await;
    stop.cancel();
    let responses: u64 = asking.join_all().await.into_iter().sum();
    assert!(responses > 0, "the streams get progress");
    sample
}

async fn open(mut wire: Wire, watchers: i64) -> WatchStream {
    let idle = |watch_id| WatchCreateRequest {
        key: "/idle".into(),
        progress_notify: true,
        watch_id,
        ..WatchCreateRequest::default()
    };
    let mut stream = wire.watch(idle(1)).await;
    for watch_id in 2..=watchers {
        stream.create(idle(watch_id)).await;
    }
    stream
}

/// Returns the number of responses.
async fn keep_asking(mut stream: WatchStream, stop: CancellationToken) -> u64 {
    let mut requests = tokio::time::interval(REQUEST_INTERVAL);
    let mut responses = 0;
    loop {
        tokio::select! {
            () = stop.cancelled() => return responses,
            _ = requests.tick() => {
                let request_union = Some(RequestUnion::ProgressRequest(WatchProgressRequest {}));
                stream.send(WatchRequest { request_union }).await;
            }
            response = stream.next() => {
                assert!(!response.canceled, "a watcher is cancelled: {response:?}");
                assert!(response.events.is_empty(), "the watched key is never written");
                responses += 1;
            }
        }
    }
}
