//! The gRPC layer of the limit server, which stores nothing and so shows the best performance that
//! the transport and the client allow. This layer validates nothing.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use bytes::Bytes;
use prost::Message;
use stele::internals::h2::{Head, Service, Stream};
use stele::internals::proto::etcdserverpb::{
    CompactionResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest,
    LeaseKeepAliveResponse, RangeResponse, RangeStreamResponse,
};

use super::content::Content;
use super::watches::WatchCall;
use crate::frames;
use crate::lean::with_prefix;

/// Records in one message of a streamed range.
const STREAMED_KEYS: usize = 1_000;

pub(super) struct Nothing(pub(super) Arc<Content>);

pub(super) enum Method {
    Range,
    RangeStream,
    Put,
    Txn,
    Compact,
    Grant,
    KeepAlive,
    Watch(WatchCall),
}

impl Service for Nothing {
    type Call = Method;

    fn open(&mut self, head: &Head, _: &mut Stream<'_>) -> Method {
        match head.path() {
            b"/etcdserverpb.KV/Range" => Method::Range,
            b"/etcdserverpb.KV/RangeStream" => Method::RangeStream,
            b"/etcdserverpb.KV/Put" => Method::Put,
            b"/etcdserverpb.KV/Txn" => Method::Txn,
            b"/etcdserverpb.KV/Compact" => Method::Compact,
            b"/etcdserverpb.Lease/LeaseGrant" => Method::Grant,
            b"/etcdserverpb.Lease/LeaseKeepAlive" => Method::KeepAlive,
            b"/etcdserverpb.Watch/Watch" => Method::Watch(WatchCall::new()),
            path => panic!("the limit does not serve {}", path.escape_ascii()),
        }
    }

    fn poll(&mut self, method: &mut Method, stream: &mut Stream<'_>, cx: &mut Context<'_>) {
        while let Some(prefix) = stream.received().get(..5) {
            let len = 5 + frames::number(&prefix[1..]) as usize;
            if stream.received().len() < len {
                stream.want(len);
                break;
            }
            self.respond(method, stream.take(len).slice(5..), stream);
        }
        if let Method::Watch(watch) = method {
            while stream.is_writable()
                && let Poll::Ready(Some(next)) = watch.responses.poll_recv(cx)
            {
                send(stream, &next);
            }
        } else if stream.is_request_complete() {
            stream.finish([("grpc-status", "0")]);
        }
    }
}

impl Nothing {
    fn respond(&self, method: &mut Method, message: Bytes, stream: &mut Stream<'_>) {
        let (content, header) = (&self.0, self.0.header());
        match method {
            Method::Range => send(stream, &content.range(&decode(message))),
            Method::RangeStream => {
                let mut last = content.range(&decode(message));
                let records = std::mem::take(&mut last.kvs);
                let pieces = records.chunks(STREAMED_KEYS).map(|records| RangeResponse {
                    kvs: records.to_vec(),
                    ..RangeResponse::default()
                });
                for range_response in pieces.chain([last]).map(Some) {
                    send(stream, &RangeStreamResponse { range_response });
                }
            }
            Method::Put => send(stream, &content.put(&decode(message), false)),
            Method::Txn => send(stream, &content.txn(&decode(message))),
            Method::Compact => send(stream, &CompactionResponse { header }),
            Method::Grant => {
                let LeaseGrantRequest { ttl, .. } = decode(message);
                let id = content.revision.fetch_add(1, Ordering::Relaxed);
                send(
                    stream,
                    &LeaseGrantResponse {
                        header,
                        id,
                        ttl,
                        error: String::new(),
                    },
                );
            }
            Method::KeepAlive => {
                let LeaseKeepAliveRequest { id } = decode(message);
                send(stream, &LeaseKeepAliveResponse { header, id, ttl: 1 });
            }
            Method::Watch(watch) => send(
                stream,
                &watch.respond(decode(message), &content.watches, header),
            ),
        }
    }
}

fn decode<M: Message + Default>(message: Bytes) -> M {
    M::decode(message).expect("a request decodes")
}

fn send(stream: &mut Stream<'_>, message: &impl Message) {
    stream.send_headers(200, [("content-type", "application/grpc")]);
    stream.send_bytes(with_prefix(message).into());
}
