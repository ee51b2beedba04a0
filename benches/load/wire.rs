//! The load generator's gRPC calls, built to use little CPU. They share connections, have no
//! interceptors, and use the server's message types, which leave stored records undecoded. An
//! unexpected error response ends the run.

use http::uri::PathAndQuery;
use prost::Message;
use stele::internals::proto::etcdserverpb::watch_request::RequestUnion;
use stele::internals::proto::etcdserverpb::{
    PutRequest, PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::client::Grpc;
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
}

impl Wire {
    pub fn new(channel: Channel) -> Wire {
        Wire {
            grpc: Grpc::new(channel),
            lean: None,
        }
    }

    pub async fn range(&mut self, request: RangeRequest) -> RangeResponse {
        self.unary("/etcdserverpb.KV/Range", request).await
    }

    /// Retries the put if it times out on the server. The caller sees one slow put.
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

    /// Opens a watch stream, and waits until its first watcher is created.
    pub async fn watch(&mut self, first: WatchCreateRequest) -> WatchStream {
        let path = "/etcdserverpb.Watch/Watch";
        let id = first.watch_id;
        // The call waits for the response headers, which etcd sends only with its first response.
        // The first request must therefore be queued before the call.
        let (requests, queue) = mpsc::channel(STREAM_QUEUE);
        let queued = requests.try_send(create_request(first));
        queued.expect("an empty queue has room");

        self.ready(path).await;
        let codec = ProstCodec::<WatchRequest, WatchResponse>::default();
        let request = Request::new(ReceiverStream::new(queue));
        let answers = self
            .grpc
            .streaming(request, PathAndQuery::from_static(path), codec)
            .await
            .unwrap_or_else(|status| panic!("{path}: {status}"))
            .into_inner();
        let mut stream = WatchStream { requests, answers };
        stream.expect_created(id).await;
        stream
    }

    async fn unary<Q, A>(&mut self, path: &'static str, request: Q) -> A
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let answer = self.ask(path, request).await;
        answer.unwrap_or_else(|status| panic!("{path}: {status}"))
    }

    /// Makes a unary call. Returns errors instead of panicking, for callers that expect them.
    async fn ask<Q, A>(&mut self, path: &'static str, request: Q) -> Result<A, Status>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        if let Some(lean) = &self.lean {
            return lean.call(path, request).await.map_err(Status::unknown);
        }
        self.ready(path).await;
        let codec = ProstCodec::<Q, A>::default();
        let path = PathAndQuery::from_static(path);
        let answer = self.grpc.unary(Request::new(request), path, codec).await?;
        Ok(answer.into_inner())
    }

    async fn ready(&mut self, path: &'static str) {
        self.grpc
            .ready()
            .await
            .unwrap_or_else(|error| panic!("{path}: no connection: {error}"));
    }
}

/// Both directions of a watch stream. Dropping this closes the stream.
pub struct WatchStream {
    requests: mpsc::Sender<WatchRequest>,
    answers: Streaming<WatchResponse>,
}

impl WatchStream {
    pub async fn send(&mut self, request: WatchRequest) {
        let sent = self.requests.send(request).await;
        assert!(sent.is_ok(), "the server ended a stream");
    }

    /// Panics if the stream ends or fails.
    pub async fn next(&mut self) -> WatchResponse {
        match self.answers.message().await {
            Ok(Some(answer)) => answer,
            Ok(None) => panic!("the server ended a stream"),
            Err(status) => panic!("a stream failed: {status}"),
        }
    }

    /// Creates one more watcher on the stream.
    pub async fn create(&mut self, watch: WatchCreateRequest) {
        let id = watch.watch_id;
        self.send(create_request(watch)).await;
        self.expect_created(id).await;
    }

    async fn expect_created(&mut self, id: i64) {
        let response = self.next().await;
        assert!(
            response.created && response.watch_id == id,
            "a watcher is created: {response:?}"
        );
    }
}

fn create_request(create: WatchCreateRequest) -> WatchRequest {
    WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    }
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
