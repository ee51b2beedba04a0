//! The gRPC calls of one HTTP/2 connection.
//!
//! In one pass, the connection reads its input and polls its calls. At the end of each pass, the
//! proposals and read barriers of all calls are submitted to consensus as one batch, and the
//! metrics are updated.

use std::sync::Arc;
use std::task::Context;

use bytes::Bytes;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::call::ActiveCall;
use super::decoding::DecodingBudget;
use super::detour::{CHECK_PERIOD, Detours};
use super::io::{CallIo, Headers};
use super::metadata::CallMetadata;
use super::record::Tally;
use crate::api::rpc::api::Api;
use crate::api::rpc::responses::SharedReservation;
use crate::cluster::consensus::ProposalBatch;
use crate::limits::Overload;
use crate::metrics;
use crate::net::ClientInfo;
use crate::net::h2::{
    CallMemory, End, ErrorCode, Head, RequestBudget, STALL_LIMIT, Service, Stream,
};

const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// The memory for the request data of all connections, and for the open calls of one, if the member
/// has no memory limit.
const DEFAULT_REQUEST_BYTES: usize = 1 << 30;

/// The measured memory of a watch stream with one watcher. No other idle call takes more.
const CALL_BYTES: usize = 5 << 10;

pub(crate) struct GrpcConnection {
    services: GrpcServices,
    connection: Arc<ClientInfo>,
    batch: ProposalBatch,
    tally: Tally,
    /// Set while the member sends calls away.
    detours: Option<Detours>,
}

/// All gRPC services. Cheap to clone.
#[derive(Clone)]
pub(crate) struct GrpcServices {
    pub(in crate::api::rpc) api: Arc<Api>,
    pub(super) decoding: &'static DecodingBudget,
    requests: Arc<RequestBudget>,
}

impl GrpcServices {
    pub(in crate::api::rpc) fn new(
        api: Arc<Api>,
        max_tasks: usize,
        memory_bytes: Option<usize>,
    ) -> GrpcServices {
        let request_bytes = memory_bytes.map_or(DEFAULT_REQUEST_BYTES, |bytes| bytes / 8);
        // A proxy or an API server sends all calls over one connection, so its share is large.
        let share_bytes = memory_bytes.map_or(usize::MAX, |bytes| bytes / 2);
        let per_connection = CallMemory {
            limit_bytes: share_bytes.min(DEFAULT_REQUEST_BYTES),
            call_bytes: CALL_BYTES,
        };

        let requests = Arc::new(RequestBudget::with(request_bytes, per_connection));
        let observed = Arc::clone(&requests);
        metrics::register_budget("requests", request_bytes, move || observed.used_bytes());
        Overload::register_counters();

        GrpcServices {
            api,
            // Leaked once per member. Every message refers to it, and a reference count that all
            // threads share would slow down small calls.
            decoding: Box::leak(Box::new(DecodingBudget::new(max_tasks, request_bytes))),
            requests,
        }
    }

    pub(crate) fn connect(&self, connection: Arc<ClientInfo>) -> GrpcConnection {
        GrpcConnection {
            services: self.clone(),
            connection,
            batch: ProposalBatch::new(self.api.consensus.clone()),
            tally: Tally::default(),
            detours: None,
        }
    }
}

impl GrpcConnection {
    /// Whether to send a waiting call to another member.
    fn grants_detour(&mut self, call: &mut ActiveCall, now: Instant) -> bool {
        let consensus = &self.services.api.consensus;
        let cannot_serve = consensus.redirects_clients();
        if !cannot_serve && !consensus.prefers_others() {
            self.detours = None;
            return false;
        }
        let detours = self.detours.get_or_insert_with(|| Detours::new(now));
        if detours.is_paused(now) || (!cannot_serve && detours.has_failed) {
            return false;
        }
        let Some(request) = call.detour.take() else {
            return false;
        };
        detours.grant(&request, call.deadline(), now)
    }
}

impl Service for GrpcConnection {
    /// `None` if the call was refused when its headers arrived.
    type Call = Option<ActiveCall>;

    fn open(&mut self, head: &Head, stream: &mut Stream<'_>) -> Self::Call {
        let metadata = CallMetadata::read(head.method(), head.path(), head.fields());
        let connection = Some(Arc::clone(&self.connection));
        let api = &self.services.api;
        let is_go_stream = metadata.requires_leader && metadata.is_of_go_client();
        if is_go_stream && api.consensus.redirects_clients() {
            let serving_state = api.consensus.serving_state();
            let now = stream.now();
            let detours = self.detours.get_or_insert_with(|| Detours::new(now));
            if serving_state.is_cut_off && head.path() == KEEP_ALIVE.as_bytes() {
                detours.pause(now);
            }
            if head.path() == WATCH.as_bytes() && detours.grant_watch() {
                stream.reset(ErrorCode::RefusedStream);
                return None;
            }
        }
        let decoding = self.services.decoding;
        let tally = &mut self.tally;
        ActiveCall::open(api, decoding, &metadata, connection, stream, tally)
    }

    fn poll(&mut self, call: &mut Self::Call, stream: &mut Stream<'_>, cx: &mut Context<'_>) {
        let Some(call) = call else { return };
        let (api, tally, now) = (&self.services.api, &mut self.tally, stream.now());
        let mut timeout = self
            .batch
            .collect(now, || call.poll(api, stream, tally, cx));
        // Only a call that waits for consensus has a timeout.
        if timeout.is_some() && call.detour.is_some() {
            timeout = timeout.min(Some(now + CHECK_PERIOD));
            if self.grants_detour(call, now) {
                let api = &self.services.api;
                let tally = &mut self.tally;
                timeout = self
                    .batch
                    .redirect(now, || call.poll(api, stream, tally, cx));
            }
        }
        if let Some(time) = timeout.into_iter().chain(call.deadline()).min() {
            stream.wake_at(time);
        }
    }

    fn close(&mut self, call: Self::Call, end: End) {
        let code = match end {
            End::Finished => Code::Ok,
            End::Panicked => Code::Internal,
            End::Deadline => Code::DeadlineExceeded,
            End::Stalled => Code::ResourceExhausted,
            End::Cancelled | End::Disconnected => Code::Cancelled,
        };
        if let Some(mut call) = call {
            call.record.finish(code, &mut self.tally);
            if let Some(detours) = &mut self.detours
                && call.record.method.path == KEEP_ALIVE
                && self.services.api.consensus.serving_state().is_cut_off
            {
                detours.pause(Instant::now());
            }
        }
    }

    fn end_pass(&mut self) {
        self.batch.flush();
        self.tally.flush();
    }

    fn request_budget(&self) -> Option<Arc<RequestBudget>> {
        Some(Arc::clone(&self.services.requests))
    }
}

impl CallIo for Stream<'_> {
    fn now(&self) -> Instant {
        self.now()
    }

    fn is_native(&self) -> bool {
        true
    }

    fn received(&self) -> &[u8] {
        self.received()
    }

    fn is_request_complete(&self) -> bool {
        self.is_request_complete()
    }

    fn want(&mut self, len: usize) {
        self.want(len);
    }

    fn take_received(&mut self, len: usize) -> Bytes {
        self.take(len)
    }

    fn keep(&mut self, len: usize) {
        self.keep(len);
    }

    fn has_begun(&self) -> bool {
        self.has_sent_headers()
    }

    fn refuse(&mut self, http_status: u16, fields: &Headers<'_>) {
        self.send_headers_only(http_status, fields.iter().copied());
    }

    fn begin(&mut self, fields: &Headers<'_>) {
        self.send_headers(200, fields.iter().copied());
    }

    fn limit_sending(&mut self, memory: Arc<SharedReservation>, deadline: Option<Instant>) {
        self.hold(memory);
        self.set_stall_limit(STALL_LIMIT);
        if let Some(deadline) = deadline {
            self.set_deadline(deadline);
        }
    }

    fn is_flushed(&self) -> bool {
        self.is_flushed()
    }

    fn begin_message(&mut self, data: Bytes) {
        self.send_in_new_frame(data);
    }

    fn continue_message(&mut self, data: Bytes) {
        self.send_bytes(data);
    }

    fn finish(&mut self, trailers: &Headers<'_>) {
        self.finish(trailers.iter().copied());
    }

    fn abort(&mut self, status: &Status) {
        self.reset(match status.code() {
            Code::DeadlineExceeded => ErrorCode::Cancel,
            _ => ErrorCode::Internal,
        });
    }
}
