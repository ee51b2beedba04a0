//! The Watch service: translates between the wire and the hub, the registry of all watchers.
//!
//! A stream runs four loops in its connection's task: one passes requests to the hub, two trigger
//! periodic and eager progress, and one sends the hub's responses. Watchers stay active after
//! the client closes its sending side (WAT-16). `access::guarded_watch` checks the permissions.
//!
//! Instead of tonic's `impl Watch for ...`, the table in `src/proto/methods.rs` names each method's
//! function, and `src/api/rpc/api.rs` dispatches the calls.

mod eager_progress;
mod fragments;
mod stored_events;

use std::sync::Arc;
use std::time::{Duration, Instant};

use tonic::{Result, Status};

use crate::api::rpc::access::{Auditor, Call, Caller, Watches, end_status, reason};
use crate::api::rpc::faults::Faults;
use crate::api::rpc::grpc::{IntoReply, Pipe, Streaming};
use crate::api::rpc::header::HeaderSource;
use crate::api::rpc::responses::{ListResponse, visit_records};
use crate::limits::LogLimit;
use crate::metrics;
use crate::proto::etcdserverpb::watch_request::RequestUnion;
use crate::proto::etcdserverpb::{ResponseHeader, WatchRequest, WatchResponse};
use crate::state::watch::{self, Body, FLOOD_PAUSE, NO_WATCHER, Responses, StreamHandle};
use eager_progress::{EagerProgress, EagerStreams};
use fragments::cut;
pub(crate) use stored_events::EventBudgets;
use stored_events::StoredEvents;

const PATH: &str = "/etcdserverpb.Watch/Watch";

/// More frequent progress notifications would not be worth their cost.
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);
const PROGRESS_INTERVAL_DEFAULT: Duration = Duration::from_secs(600);

/// One in this many responses of each kind is timed. Reading the clock for every response would add
/// noticeably to the cost of an event.
const MEASURED_EACH: u8 = 16;

/// A watch that starts more revisions ahead of the store causes a warning. A smaller lead is normal
/// for a client that comes from a faster member.
const FAR_FUTURE_REVISIONS: i64 = 1000;

/// etcd's gRPC proxy watches from here to notice a lost leader, and wants no events
/// (server/proxy/grpcproxy/leader.go).
const PROXY_REVISION: i64 = i64::MAX - 2;

pub(crate) struct WatchService {
    pub(crate) watches: Watches,
    pub(crate) header: HeaderSource,
    pub(crate) budgets: EventBudgets,
    pub(crate) auditor: Option<Auditor>,
    pub(crate) faults: Faults,
    /// Larger responses are split, if the client allows it (WAT-31).
    pub(crate) fragment_bytes: usize,
    /// The interval between progress notifications. Zero selects the default.
    pub(crate) progress_interval: Duration,
    /// `--stele-eager-progress`.
    pub(crate) has_eager_progress: bool,
    pub(crate) eager_streams: EagerStreams,
    pub(crate) future_warning: LogLimit<60>,
}

impl WatchService {
    pub(crate) async fn watch(self: &Arc<Self>, call: Call<()>) -> Result<Streaming> {
        let (handle, responses) = self.watches.hub.open_stream();
        let service = Arc::clone(self);
        Ok(Streaming::new(|pipe| async move {
            let eager = EagerProgress::default();
            let receiving = async {
                let received = service.receive_all(&handle, &eager, &call.caller, &pipe);
                if let Err(error) = received.await {
                    tracing::debug!(%error, "failed to receive a watch request");
                    let failures = &metrics::NETWORK_SERVER_STREAM_FAILURES_TOTAL;
                    failures.with_label_values(&["receive", "watch"]).inc();
                    pipe.fail(error);
                }
                std::future::pending().await
            };
            tokio::select! {
                // Poll the send loop last, so a request is answered in the same poll.
                biased;
                never = receiving => never,
                never = service.tick(&handle) => never,
                never = eager.run(&handle, &service.eager_streams) => never,
                ended = service.send_all(responses, &call.caller, &pipe) => ended,
            }
        }))
    }

    async fn receive_all(
        &self,
        handle: &StreamHandle,
        eager: &EagerProgress,
        caller: &Caller,
        pipe: &Pipe,
    ) -> Result<()> {
        let auditor = self.auditor.as_ref();
        let mut last_was_cancel = false;
        while let Some(WatchRequest { request_union }) = pipe.receive().await? {
            handle.room().await;
            last_was_cancel = matches!(request_union, Some(RequestUnion::CancelRequest(_)));
            match request_union {
                Some(RequestUnion::CreateRequest(request)) => {
                    let entry = auditor.and_then(|auditor| auditor.begin(PATH, caller, &request));
                    if let Err(fault) = self.faults.before_request(PATH, caller, &request).await {
                        if let Some(entry) = entry {
                            entry.finish(Err(&fault));
                        }
                        pipe.fail(fault);
                        return Ok(());
                    }
                    if self.has_eager_progress && request.progress_notify {
                        eager.enable();
                    }
                    let start_revision = request.start_revision;
                    let outcome = self.watches.create(handle, caller, request).await;
                    if outcome.is_ok() {
                        self.warn_if_far_ahead(caller, start_revision);
                    }
                    let outcome = outcome.inspect_err(|&refusal| handle.refuse(reason(refusal)));
                    if let Some(entry) = entry {
                        let outcome = outcome.map_err(Status::from);
                        entry.finish(outcome.as_ref().map(IntoReply::message));
                    }
                }
                Some(RequestUnion::CancelRequest(request)) => handle.cancel(request.watch_id),
                Some(RequestUnion::ProgressRequest(_)) => {
                    handle.progress();
                    eager.record_request();
                }
                // An empty request is ignored (WAT-12).
                None => {}
            }
        }

        // jetcd closes each watcher in this way, and etcd keeps those streams for ever. Other clients
        // half-close at once, and would take the end of a cancelled watch for a success.
        if last_was_cancel {
            handle.complete_if_unused();
        }
        Ok(())
    }

    fn warn_if_far_ahead(&self, caller: &Caller, start_revision: i64) {
        let revision = self.header.current().unwrap_or_default().revision;
        let is_far = start_revision.saturating_sub(revision) > FAR_FUTURE_REVISIONS;
        if is_far && start_revision < PROXY_REVISION && self.future_warning.is_due() {
            tracing::warn!(
                client = caller.address(),
                start_revision,
                revision,
                "a watch starts at a future revision, and gets no events until this member reaches \
                 it; if the store was restored from a backup, restart the client, or restore with \
                 a larger --bump-revision; this is logged at most once a minute"
            );
        }
    }

    async fn tick(&self, handle: &StreamHandle) -> ! {
        let interval = match self.progress_interval {
            Duration::ZERO => PROGRESS_INTERVAL_DEFAULT,
            interval => interval.max(PROGRESS_INTERVAL_MIN),
        };
        // Add jitter, so that streams opened together do not all fire at once.
        let interval = interval.mul_f64(1.0 + rand::random::<f64>() / 10.0);
        loop {
            tokio::time::sleep(interval).await;
            handle.tick();
        }
    }

    async fn send_all(&self, mut responses: Responses, caller: &Caller, pipe: &Pipe) -> Result<()> {
        let mut counts = [0; 3];
        while let Some(next) = responses.recv_unread().await.map_err(end_status)? {
            let (mut response, unread) = next;
            let mut rest = None;
            if let (Body::Events { events, .. }, Some(unread)) = (&mut response.body, unread) {
                let mut stored = StoredEvents::new(unread, &responses, &self.budgets);
                // Boxed, to keep idle streams small.
                match Box::pin(stored.next_block()).await? {
                    Ok(block) => *events = block,
                    Err(error) => {
                        responses.skip_unreadable(response.watch_id, &error);
                        continue;
                    }
                }
                rest = (!stored.is_all_read()).then_some(stored);
            }
            if let (Some(injector), Body::Events { events, .. }) =
                (self.faults.injector_for(caller), &response.body)
            {
                Box::pin(injector.before_events(caller, events)).await?;
            }
            let may_cut = matches!(response.body, Body::Events { fragment: true, .. });
            let kind = match response.body {
                // etcd's metrics count a compaction notice as an event response.
                Body::Events { .. } | Body::Compacted { .. } => SendKind::Events,
                Body::Progress => SendKind::Progress,
                _ => SendKind::Control,
            };
            let count = &mut counts[kind as usize];
            let began = (*count == 0).then(Instant::now);
            *count = (*count + 1) % MEASURED_EACH;
            let header = self.header.at(response.revision);
            let whole = ListResponse::measure(to_wire(response, header)).await?;
            if let Some(began) = began {
                kind.observe(began.elapsed().as_secs_f64(), whole.message.events.len());
            }
            if let Some(rest) = rest {
                let fragment_bytes = may_cut.then_some(self.fragment_bytes);
                Box::pin(rest.send(whole.message, fragment_bytes, pipe)).await?;
            } else if may_cut {
                let (message, limit) = (whole.message, self.fragment_bytes);
                let cutting = visit_records(message.events.len(), move || cut(message, limit));
                for fragment in cutting.await? {
                    ListResponse::new(fragment).send(pipe).await?;
                }
            } else {
                whole.send(pipe).await?;
            }

            if responses.wants_pause() {
                // Boxed, to keep idle streams small.
                let _ = Box::pin(tokio::time::timeout(FLOOD_PAUSE, responses.end_of_pause())).await;
            }
        }
        Ok(())
    }
}

/// The kinds of watch responses that etcd's send-loop metrics distinguish.
#[derive(Clone, Copy)]
enum SendKind {
    Events,
    Control,
    Progress,
}

impl SendKind {
    fn observe(self, seconds: f64, events: usize) {
        match self {
            SendKind::Events => {
                metrics::DEBUGGING_SERVER_WATCH_SEND_LOOP_WATCH_STREAM_DURATION_SECONDS
                    .observe(seconds);
                metrics::DEBUGGING_SERVER_WATCH_SEND_LOOP_WATCH_STREAM_DURATION_PER_EVENT_SECONDS
                    .observe(seconds / events.max(1) as f64);
            }
            SendKind::Control => {
                metrics::DEBUGGING_SERVER_WATCH_SEND_LOOP_CONTROL_STREAM_DURATION_SECONDS
                    .observe(seconds);
            }
            SendKind::Progress => {
                metrics::DEBUGGING_SERVER_WATCH_SEND_LOOP_PROGRESS_DURATION_SECONDS
                    .observe(seconds);
            }
        }
    }
}

fn to_wire(response: watch::Response, header: Option<ResponseHeader>) -> WatchResponse {
    let mut wire = WatchResponse {
        header,
        watch_id: response.watch_id,
        ..WatchResponse::default()
    };
    match response.body {
        Body::Created => wire.created = true,
        Body::Refused(error) => {
            wire.created = true;
            wire.canceled = true;
            wire.cancel_reason = error.to_string();
        }
        Body::Denied(reason) => {
            wire.created = response.watch_id == NO_WATCHER;
            wire.canceled = true;
            wire.cancel_reason = reason.to_string();
        }
        Body::Events { events, .. } => wire.events = events,
        Body::Canceled => wire.canceled = true,
        Body::Compacted { compact_revision } => {
            wire.canceled = true;
            wire.compact_revision = compact_revision;
        }
        Body::Progress => {}
    }
    wire
}
