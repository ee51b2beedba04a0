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
use super::io::{CallIo, Headers};
use super::metadata::CallMetadata;
use super::record::Tally;
use crate::consensus::ProposalBatch;
use crate::h2::{End, ErrorCode, Head, STALL_LIMIT, Service, Stream};
use crate::http::ClientInfo;
use crate::rpc::api::Api;
use crate::rpc::reservation::Reservation;

pub struct GrpcConnection {
    api: Arc<Api>,
    connection: Arc<ClientInfo>,
    batch: ProposalBatch,
    tally: Tally,
}

/// All gRPC services. Cheap to clone.
#[derive(Clone)]
pub struct GrpcServices {
    pub(in crate::rpc) api: Arc<Api>,
}

impl GrpcServices {
    pub fn connect(&self, connection: Arc<ClientInfo>) -> GrpcConnection {
        GrpcConnection {
            api: Arc::clone(&self.api),
            connection,
            batch: ProposalBatch::new(self.api.consensus.clone()),
            tally: Tally::default(),
        }
    }
}

impl Service for GrpcConnection {
    /// `None` if the call was refused when its headers arrived.
    type Call = Option<ActiveCall>;

    fn open(&mut self, head: &Head, stream: &mut Stream<'_>) -> Self::Call {
        let metadata = CallMetadata::read(head.method(), head.path(), head.fields());
        let connection = Some(Arc::clone(&self.connection));
        ActiveCall::open(&self.api, &metadata, connection, stream, &mut self.tally)
    }

    fn poll(&mut self, call: &mut Self::Call, stream: &mut Stream<'_>, cx: &mut Context<'_>) {
        let Some(call) = call else { return };
        let timeout = self.batch.collect(stream.now(), || {
            call.poll(&self.api, stream, &mut self.tally, cx);
        });
        if let Some(time) = timeout.into_iter().chain(call.deadline()).min() {
            stream.wake_at(time);
        }
    }

    fn close(&mut self, call: Self::Call, end: End) {
        if let (Some(mut call), End::Deadline) = (call, end) {
            call.record
                .finish(Code::DeadlineExceeded, &mut Tally::default());
        }
    }

    fn end_pass(&mut self) {
        self.batch.flush();
        self.tally.flush();
    }
}

impl CallIo for Stream<'_> {
    fn now(&self) -> Instant {
        self.now()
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

    fn refuse(&mut self, http_status: u16, fields: &Headers<'_>) {
        self.send_headers_only(http_status, fields.iter().copied());
    }

    fn begin(&mut self, fields: &Headers<'_>) {
        self.send_headers(200, fields.iter().copied());
    }

    fn expire(&mut self, _: &Arc<Reservation>, deadline: Option<Instant>) {
        self.set_stall_limit(STALL_LIMIT);
        if let Some(deadline) = deadline {
            self.set_deadline(deadline);
        }
    }

    fn is_writable(&self) -> bool {
        self.is_writable()
    }

    fn send(&mut self, data: Bytes) {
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
