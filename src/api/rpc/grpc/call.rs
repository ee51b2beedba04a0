//! One call, from its headers to its status.
//!
//! A call waits for its request message, runs its method, and sends the [`CallReply`]. A single-key
//! read can do all of that in one poll. The client's deadline can end a call at any stage.

use std::borrow::Cow;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::future::OptionFuture;
use tokio::time::Instant;
use tonic::{Code, Result, Status};

use super::decoding::DecodingBudget;
use super::io::CallIo;
use super::message::{self, MessageReader};
use super::metadata::CallMetadata;
use super::method::Method;
use super::record::{CallRecord, Tally};
use super::streaming::ResponseHead;
use super::{BoxFuture, CallReply, Cardinality, RawMessage, Streaming, trailers};
use crate::api::rpc::access::Caller;
use crate::api::rpc::api::{Api, RunMethod};
use crate::api::rpc::leader_loss::leader_lost;
use crate::api::rpc::status::{self, Refusal};
use crate::net::ClientInfo;

/// A call that was admitted. Dropping it cancels its method.
pub(crate) struct ActiveCall {
    pub(super) record: CallRecord,
    stage: CallStage,
    reader: MessageReader,
    content_type: Cow<'static, [u8]>,
    deadline: Option<Instant>,
    shares_frames: bool,
    /// Resolves when the call must end. Set only for calls that can last.
    interrupted: Option<BoxFuture<Refusal>>,
    /// The request, for as long as the call may be sent to another member.
    pub(super) detour: Option<Bytes>,
}

enum CallStage {
    Receiving(RunMethod, Caller),
    Running(BoxFuture<Result<CallReply>>),
    Sending(Streaming),
    Finished,
}

impl ActiveCall {
    /// Admits a call, or sends its refusal.
    pub(super) fn open(
        api: &Api,
        decoding: &'static DecodingBudget,
        metadata: &CallMetadata<'_>,
        connection: Option<Arc<ClientInfo>>,
        transport: &mut impl CallIo,
        tally: &mut Tally,
    ) -> Option<ActiveCall> {
        let content_type = metadata.response_type();
        let (method, run) = match metadata.check() {
            Ok(row) => row,
            // As in etcd, these refusals are not counted in any metric.
            Err((http_status, status)) => {
                trailers::send(transport, http_status, &content_type, &status);
                return None;
            }
        };
        let now = transport.now();
        let caller = Caller {
            token: metadata.token.map(Box::from),
            connection,
            is_proxied: metadata.is_proxied,
            requires_leader: metadata.requires_leader,
        };
        let mut record = CallRecord::start(method, now.into_std(), caller.remote(), tally);
        if let Err(refusal) = admit(api, metadata, &record, tally) {
            record.finish(refusal.code, tally);
            trailers::send(transport, 200, &content_type, &refusal.into());
            return None;
        }
        record.begin_span(api.tracer.as_ref(), metadata.traceparent);
        Some(ActiveCall {
            record,
            stage: CallStage::Receiving(*run, caller),
            reader: MessageReader {
                method,
                max_bytes: api.max_message_bytes,
                is_gzip: metadata.is_gzip(),
                decoding,
            },
            content_type,
            deadline: metadata
                .timeout
                .and_then(|timeout| now.checked_add(timeout)),
            shares_frames: !method.is_unary() && metadata.is_of_tonic(),
            interrupted: interrupted(api, metadata, method),
            detour: (method.may_detour && metadata.is_of_go_client()).then(Bytes::new),
        })
    }

    /// The call has no timer, so its owner must poll it when this deadline passes.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Counts a failure in the metrics. The owner counts a success, once the whole response has
    /// been sent.
    pub(super) fn poll(
        &mut self,
        api: &Arc<Api>,
        transport: &mut impl CallIo,
        tally: &mut Tally,
        cx: &mut Context<'_>,
    ) {
        if matches!(self.stage, CallStage::Finished) {
            return;
        }
        let advanced = self.advance(api, transport, tally, cx);
        let has_expired =
            advanced.is_pending() && self.deadline.is_some_and(|time| time <= transport.now());
        let outcome = match advanced {
            Poll::Ready(outcome) => outcome,
            Poll::Pending if has_expired => Err(status::DEADLINE_EXCEEDED.into()),
            Poll::Pending => match self.interruption(cx) {
                Some(refusal) => Err(refusal.into()),
                None => return,
            },
        };
        match &outcome {
            Ok(()) => trailers::send_success(transport, &self.content_type),
            Err(status) => self.send_failure(status, has_expired, api, transport),
        }
        if let Err(status) = outcome {
            self.record.finish(status.code(), tally);
        }
        self.stage = CallStage::Finished;
        self.deadline = None;
        self.detour = None;
    }

    fn send_failure(
        &mut self,
        status: &Status,
        has_expired: bool,
        api: &Api,
        transport: &mut impl CallIo,
    ) {
        if !matches!(self.stage, CallStage::Sending(_)) {
            self.record
                .answered(api.tracer.as_ref(), &api.console.slow_calls, status.code());
        }

        // To a gRPC client, `DeadlineExceeded` would mean that nothing was written (GEN-13). But a
        // proxy may have shortened the deadline, and a unary call's write may be in the log.
        let is_unary = self.record.method.is_unary();
        let is_reset_at_deadline = has_expired && is_unary && transport.is_native();
        if is_reset_at_deadline || self.unfinished_message().is_some() {
            transport.abort(status);
        } else {
            trailers::send(transport, 200, &self.content_type, status);
        }
    }

    fn advance(
        &mut self,
        api: &Arc<Api>,
        transport: &mut impl CallIo,
        tally: &mut Tally,
        cx: &mut Context<'_>,
    ) -> Poll<Result<()>> {
        let method = self.record.method;
        loop {
            self.stage = match &mut self.stage {
                CallStage::Receiving(run, caller) => {
                    let request = match method.cardinality {
                        Cardinality::BidiStream => RawMessage::empty(self.reader),
                        _ => ready!(self.reader.only(transport, tally))?,
                    };
                    if let Some(copy) = &mut self.detour {
                        copy.clone_from(&request.bytes);
                    }
                    CallStage::Running(run(Arc::clone(api), std::mem::take(caller), request))
                }
                CallStage::Running(running) => {
                    let now = transport.now().into_std();
                    let reply =
                        ready!(self.record.steps.during(now, || running.as_mut().poll(cx)))?;
                    self.record
                        .answered(api.tracer.as_ref(), &api.console.slow_calls, Code::Ok);
                    self.detour = None;
                    transport.keep(0);
                    match reply {
                        CallReply::Encoded(encoded) => {
                            self.send_encoded(encoded, transport, tally);
                            CallStage::Finished
                        }
                        CallReply::Streaming(streaming) => {
                            if self.shares_frames {
                                streaming.share_frames();
                            }
                            CallStage::Sending(streaming)
                        }
                    }
                }
                CallStage::Sending(streaming) => {
                    let head = ResponseHead {
                        content_type: &self.content_type,
                        deadline: self.deadline,
                    };
                    return streaming.poll(self.reader, &head, transport, tally, cx);
                }
                CallStage::Finished => return Poll::Ready(Ok(())),
            };
        }
    }

    /// As in grpc-go, the response is compressed only if the request declared gzip encoding.
    fn send_encoded(&self, mut encoded: Vec<u8>, transport: &mut impl CallIo, tally: &mut Tally) {
        let content_type = ("content-type", &*self.content_type);
        if self.reader.is_gzip {
            encoded = message::compress_if_small(encoded);
            transport.begin(&[content_type, ("grpc-encoding", b"gzip")]);
        } else {
            transport.begin(&[content_type]);
        }
        tally.sent(self.record.method, 1, encoded.len());
        transport.begin_message(encoded.into());
    }

    fn interruption(&mut self, cx: &mut Context<'_>) -> Option<Refusal> {
        let Poll::Ready(refusal) = self.interrupted.as_mut()?.as_mut().poll(cx) else {
            return None;
        };
        self.interrupted = None;
        let Some(streaming) = self.unfinished_message() else {
            return Some(refusal);
        };
        streaming.fail(refusal.into());
        None
    }

    fn unfinished_message(&self) -> Option<&Streaming> {
        match &self.stage {
            CallStage::Sending(streaming) if streaming.is_inside_message() => Some(streaming),
            _ => None,
        }
    }
}

/// Checks, in etcd's order, whether a learner may serve the method (CLU-11), whether the client's
/// version is valid (GEN-20), and whether a required leader exists (GEN-18). A member in
/// quarantine refuses the call before it looks for the leader.
fn admit(
    api: &Api,
    metadata: &CallMetadata<'_>,
    record: &CallRecord,
    tally: &mut Tally,
) -> Result<(), Refusal> {
    let group = api.consensus.status();
    if group.is_learner
        && !record.method.is_served_by_learners()
        && !api.health.answers_on_learner(record.method.path)
    {
        return Err(status::NOT_SUPPORTED_FOR_LEARNER);
    }
    tally.client_version(record.method, metadata.client_api_version)?;
    if api.consensus.is_quarantined() && !record.method.is_served_in_quarantine {
        let is_detour = record.method.may_detour && metadata.is_of_go_client();
        return Err(status::of_quarantine(is_detour));
    }
    if !metadata.requires_leader {
        return Ok(());
    }

    status::refuse_if(api.faults.has_outage(), status::NO_LEADER)?;
    if record.method.is_unary() {
        return status::refuse_if(group.leader == 0, status::NO_LEADER);
    }
    let state = api.consensus.serving_state();
    status::refuse_if(
        state.refuses_streams || state.ends_streams,
        status::NO_LEADER,
    )
}

/// Resolves when a call that has already been admitted must end. `None` for a short call.
fn interrupted(
    api: &Api,
    metadata: &CallMetadata<'_>,
    method: &Method,
) -> Option<BoxFuture<Refusal>> {
    // Lock and Campaign follow the leader themselves, because they must then keep their key.
    let follows_leader = metadata.requires_leader && !method.is_unary();
    let leader_lost = follows_leader.then(|| leader_lost(&api.consensus, &api.faults));
    let can_last = !method.is_unary() || method.waits_for_other_calls;
    if !can_last || method.is_served_in_quarantine {
        return leader_lost;
    }

    let consensus = api.consensus.clone();
    let leader_lost = OptionFuture::from(leader_lost);
    Some(Box::pin(async move {
        tokio::select! {
            biased;
            () = consensus.quarantined() => status::QUARANTINED,
            Some(refusal) = leader_lost => refusal,
        }
    }))
}
