//! The load generator's gRPC calls, built to use little CPU. They share connections, have no
//! interceptors, and use the server's message types, which leave stored records undecoded. An
//! unexpected error response ends the run.

use bytes::Bytes;
use http::uri::PathAndQuery;
use prost::Message;
use stele::internals::proto::etcdserverpb::watch_request::RequestUnion;
use stele::internals::proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, LeaseGrantRequest, LeaseGrantResponse,
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RangeStreamResponse, ResponseHeader, SnapshotRequest, SnapshotResponse,
    TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use stele::internals::proto::mvccpb::{Event, KeyValue};
use stele::internals::proto::space::{UsageRequest, UsageResponse};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::client::Grpc;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;

use crate::lean::LeanClient;

/// How many requests can wait to be sent on one stream.
const STREAM_QUEUE: usize = 256;

/// One connection; clones share it.
#[derive(Clone)]
pub struct Wire {
    grpc: Grpc<Channel>,
    /// If set, unary calls use this client instead of tonic's.
    pub lean: Option<LeanClient>,
    /// The auth token, if any. It is sent with every request.
    token: Option<MetadataValue<Ascii>>,
}

impl Wire {
    pub fn new(channel: Channel) -> Wire {
        let grpc = Grpc::new(channel)
            .max_decoding_message_size(usize::MAX)
            .max_encoding_message_size(usize::MAX);
        Wire {
            grpc,
            lean: None,
            token: None,
        }
    }

    /// Returns a client on the same connection that sends this auth token.
    #[must_use]
    pub fn with_token(mut self, token: Option<&str>) -> Wire {
        self.token = token.map(|token| token.parse().expect("a token is text"));
        self
    }

    pub async fn range(&mut self, request: RangeRequest) -> RangeResponse {
        self.unary("/etcdserverpb.KV/Range", request).await
    }

    pub async fn usage(&mut self, request: UsageRequest) -> UsageResponse {
        self.unary("/stele.space.Space/Usage", request).await
    }

    /// Retries the put if it times out on the server, which can happen in etcd while watchers catch
    /// up. The caller sees one slow put.
    pub async fn put(&mut self, request: PutRequest) -> PutResponse {
        let path = "/etcdserverpb.KV/Put";
        loop {
            match self.ask(path, request.clone()).await {
                Ok(answer) => return answer,
                Err(status) if status.message() == "etcdserver: request timed out" => {}
                Err(status) => panic!("{path}: {status}"),
            }
        }
    }

    pub async fn txn(&mut self, request: TxnRequest) -> TxnResponse {
        self.unary("/etcdserverpb.KV/Txn", request).await
    }

    pub async fn compact(&mut self, request: CompactionRequest) -> CompactionResponse {
        self.unary("/etcdserverpb.KV/Compact", request).await
    }

    pub async fn grant(&mut self, request: LeaseGrantRequest) -> LeaseGrantResponse {
        self.unary("/etcdserverpb.Lease/LeaseGrant", request).await
    }

    pub async fn range_stream(&mut self, request: RangeRequest) -> Streaming<RangeStreamResponse> {
        self.answers("/etcdserverpb.KV/RangeStream", request).await
    }

    pub async fn snapshot(&mut self) -> Streaming<SnapshotResponse> {
        let path = "/etcdserverpb.Maintenance/Snapshot";
        self.answers(path, SnapshotRequest {}).await
    }

    /// Opens a watch stream, and waits until its first watcher is created.
    pub async fn watch(&mut self, first: WatchCreateRequest) -> WatchStream {
        let id = first.watch_id;
        let first = create_request(first);
        let mut stream = self.stream("/etcdserverpb.Watch/Watch", first).await;
        expect_created(&mut stream, id).await;
        stream
    }

    /// Opens a keep-alive stream and sends its first request.
    pub async fn keep_alive(
        &mut self,
        first: LeaseKeepAliveRequest,
    ) -> OpenStream<LeaseKeepAliveRequest, LeaseKeepAliveResponse> {
        self.stream("/etcdserverpb.Lease/LeaseKeepAlive", first)
            .await
    }

    pub async fn unary<Q, A>(&mut self, path: &'static str, request: Q) -> A
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let answer = self.ask(path, request).await;
        answer.unwrap_or_else(|status| panic!("{path}: {status}"))
    }

    /// Makes a unary call. Returns errors instead of panicking, for callers that expect them.
    pub async fn ask<Q, A>(&mut self, path: &'static str, request: Q) -> Result<A, Status>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        if let Some(lean) = &self.lean {
            return lean.call(path, request).await.map_err(Status::unknown);
        }
        self.ready(path).await;
        let codec = ProstCodec::<Q, A>::default();
        let mut request = Request::new(request);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        let path = PathAndQuery::from_static(path);
        let answer = self.grpc.unary(request, path, codec).await?;
        Ok(answer.into_inner())
    }

    /// Makes a server-streaming call.
    async fn answers<Q, A>(&mut self, path: &'static str, request: Q) -> Streaming<A>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        self.ready(path).await;
        let codec = ProstCodec::<Q, A>::default();
        self.grpc
            .server_streaming(
                Request::new(request),
                PathAndQuery::from_static(path),
                codec,
            )
            .await
            .unwrap_or_else(|status| panic!("{path}: {status}"))
            .into_inner()
    }

    /// Opens a bidirectional stream. The call waits for the response headers, which etcd sends only
    /// with its first response. The first request must therefore be queued before the call.
    async fn stream<Q, A>(&mut self, path: &'static str, first: Q) -> OpenStream<Q, A>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let (requests, queue) = mpsc::channel(STREAM_QUEUE);
        requests.try_send(first).expect("an empty queue has room");
        self.ready(path).await;
        let codec = ProstCodec::<Q, A>::default();
        let request = Request::new(ReceiverStream::new(queue));
        let answers = self
            .grpc
            .streaming(request, PathAndQuery::from_static(path), codec)
            .await
            .unwrap_or_else(|status| panic!("{path}: {status}"))
            .into_inner();
        OpenStream { requests, answers }
    }

    async fn ready(&mut self, path: &'static str) {
        self.grpc
            .ready()
            .await
            .unwrap_or_else(|error| panic!("{path}: no connection: {error}"));
    }
}

/// Both directions of a stream. Dropping this closes the stream.
pub struct OpenStream<Q, A> {
    requests: mpsc::Sender<Q>,
    answers: Streaming<A>,
}

pub type WatchStream = OpenStream<WatchRequest, WatchResponse>;

impl<Q, A> OpenStream<Q, A> {
    pub async fn send(&mut self, request: Q) {
        let sent = self.requests.send(request).await;
        assert!(sent.is_ok(), "the server ended a stream");
    }

    pub async fn next(&mut self) -> A {
        next(&mut self.answers).await
    }
}

impl WatchStream {
    /// Creates one more watcher on the stream.
    pub async fn create(&mut self, watch: WatchCreateRequest) {
        let id = watch.watch_id;
        self.send(create_request(watch)).await;
        expect_created(self, id).await;
    }

    /// Waits for the next response, and returns its watch id and events.
    pub async fn events(&mut self) -> (i64, Vec<Bytes>) {
        let response = self.next().await;
        assert!(!response.canceled, "a watcher is cancelled: {response:?}");
        (response.watch_id, response.events)
    }
}

async fn expect_created(stream: &mut WatchStream, id: i64) {
    let response = stream.next().await;
    assert!(
        response.created && response.watch_id == id,
        "a watcher is created: {response:?}"
    );
}

fn create_request(create: WatchCreateRequest) -> WatchRequest {
    WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    }
}

/// Returns the next message. Panics if the stream ends or fails.
pub async fn next<A>(answers: &mut Streaming<A>) -> A {
    match answers.message().await {
        Ok(Some(answer)) => answer,
        Ok(None) => panic!("the server ended a stream"),
        Err(status) => panic!("a stream failed: {status}"),
    }
}

pub fn revision(header: Option<&ResponseHeader>) -> i64 {
    header.expect("an answer has a header").revision
}

/// Whether an encoded `KeyValue` has this key and is long enough for a value of `value_bytes`.
/// Every server encodes the key first, so nothing else needs decoding.
pub fn is_record(record: &[u8], key: &[u8], value_bytes: usize) -> bool {
    const KEY_TAG: u8 = 0x0a;
    // Keys are shorter than 128 bytes, so their length is encoded in one byte.
    record.len() > 2 + key.len() + value_bytes
        && record[0] == KEY_TAG
        && usize::from(record[1]) == key.len()
        && record[2..].starts_with(key)
}

pub fn decode_record(record: &Bytes) -> KeyValue {
    KeyValue::decode(record.clone()).expect("a stored record decodes")
}

/// Decodes a put event and returns its key-value pair. Panics on a delete event.
pub fn put_record(event: &Bytes) -> KeyValue {
    let event = Event::decode(event.clone()).expect("an event decodes");
    assert_eq!(event.r#type, 0, "nothing is deleted");
    event.kv.expect("an event has a record")
}
