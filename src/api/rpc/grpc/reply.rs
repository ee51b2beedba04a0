//! Turns the value that a method returns into a response.

use std::any::Any;

use prost::Message;
use tonic::Result;

use super::{Streaming, message};

pub(in crate::api::rpc) enum CallReply {
    /// One encoded message, including its gRPC prefix.
    Encoded(Vec<u8>),
    Streaming(Streaming),
}

pub(in crate::api::rpc) trait IntoReply: Any + Sized {
    fn into_reply(self) -> Result<CallReply>;

    fn message(&self) -> &dyn Any {
        self
    }
}

impl<M: Message + 'static> IntoReply for M {
    fn into_reply(self) -> Result<CallReply> {
        let mut encoded = Vec::new();
        message::encode(&self, self.encoded_len(), &mut encoded)?;
        Ok(CallReply::Encoded(encoded))
    }
}

impl IntoReply for Streaming {
    fn into_reply(self) -> Result<CallReply> {
        Ok(CallReply::Streaming(self))
    }
}
