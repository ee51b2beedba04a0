//! A raw gRPC client: it sends bytes and returns bytes and a status.
//!
//! Every call is sent as a stream with one request, which looks the same on the wire as a unary
//! call. This lets one function call every method. It can also send malformed bodies.

use bytes::{Buf, BufMut, Bytes};
use http::uri::PathAndQuery;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::gateway::Gateway;
use super::request::Request;
use crate::support::wait::PATIENCE;

/// The response messages, and the status if it was not OK.
#[derive(Clone, Debug)]
pub struct Answer {
    pub messages: Vec<Bytes>,
    pub failure: Option<Failure>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub code: Code,
    pub text: String,
}

#[derive(Clone)]
pub struct Caller {
    grpc: Grpc<Channel>,
    /// If set, requests that can be expressed in JSON go through the gateway.
    gateway: Option<Gateway>,
    token: Option<String>,
}

impl Caller {
    pub fn new(channel: Channel, gateway: Option<Gateway>) -> Caller {
        let grpc = Grpc::new(channel)
            .max_decoding_message_size(usize::MAX)
            .max_encoding_message_size(usize::MAX);
        Caller {
            grpc,
            gateway,
            token: None,
        }
    }

    /// Returns a caller that uses the same connection but a different auth token.
    pub fn with_token(&self, token: Option<String>) -> Caller {
        Caller {
            token,
            ..self.clone()
        }
    }

    pub async fn call(&self, request: &Request) -> Answer {
        if let Some(gateway) = &self.gateway
            && let Some(answer) = gateway.call(request.path(), &request.body()).await
        {
            return answer;
        }
        let mut messages = Vec::new();
        let exchange = self.exchange(request.path(), request.body(), &mut messages);
        let failure = match tokio::time::timeout(PATIENCE, exchange).await {
            Ok(Ok(())) => None,
            Ok(Err(status)) => Some(Failure {
                code: status.code(),
                text: status.message().to_owned(),
            }),
            Err(_) => Some(Failure {
                code: Code::Unknown,
                text: format!("(tester: no answer within {PATIENCE:?})"),
            }),
        };
        Answer { messages, failure }
    }

    async fn exchange(
        &self,
        path: &'static str,
        body: Bytes,
        messages: &mut Vec<Bytes>,
    ) -> Result<(), Status> {
        let mut grpc = self.grpc.clone();
        grpc.ready()
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        let mut body = tonic::Request::new(tokio_stream::once(body));
        if let Some(token) = &self.token {
            let token = token.parse().expect("a token is text");
            body.metadata_mut().insert("token", token);
        }
        let path = PathAndQuery::from_static(path);
        let mut answers = grpc.streaming(body, path, Verbatim).await?.into_inner();
        while let Some(message) = answers.message().await? {
            messages.push(message);
        }
        Ok(())
    }
}

/// A codec that passes bytes through unchanged.
struct Verbatim;

impl Codec for Verbatim {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Verbatim;
    type Decoder = Verbatim;

    fn encoder(&mut self) -> Verbatim {
        Verbatim
    }

    fn decoder(&mut self) -> Verbatim {
        Verbatim
    }
}

impl Encoder for Verbatim {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(message);
        Ok(())
    }
}

impl Decoder for Verbatim {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
