//! Long lists, whose large values are read while what is before them is sent.
//!
//! So the client waits for the keys only, and little of the answer is in memory at a time.
//! There is room for all of it, though ([`super::room`]): for a client that takes nothing
//! for long the rest is read at once, so as not to keep the store from removing old data.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use prost::encoding::encoded_len_varint;
use tokio::sync::mpsc;
use tonic::{Response, Status};

use super::pieces::{OneList, Parts, Pieces, put_head};
use super::room::{Answer, Held, Measured, Room};
use super::status;
use crate::mvcc::Unread;
use crate::proto::codec::MAX_MESSAGE_BYTES;

/// What is read at a time: some milliseconds. One such part is read while another waits
/// and a third is being sent.
const PART_BYTES: usize = 1 << 20;

/// A client that has taken no part for so long holds no state of the store any more.
const PATIENCE: Duration = Duration::from_secs(10);

/// An answer that is mostly a list, whose records may be still to be read.
pub(super) struct Listed<M> {
    /// Without the records that are late.
    pub(super) response: M,
    /// Boxed, so that short answers need not carry what it keeps.
    late: Option<Box<Late>>,
}

struct Late {
    unread: Unread,
    /// What its records take in a response.
    bytes: usize,
    room: Arc<Room>,
}

impl<M: OneList> Listed<M> {
    /// `response` without its list, and what belongs there. Visits every record, so it is
    /// blocking work.
    ///
    /// # Errors
    /// If no message can hold it.
    pub(super) fn new(
        mut response: M,
        unread: Unread,
        room: &Arc<Room>,
    ) -> Result<Listed<M>, Status> {
        let bytes = unread.lens().map(field_bytes).sum();
        check_len(response.encoded_len() + bytes, MAX_MESSAGE_BYTES)?;
        if unread.has_large() {
            let late = Late {
                unread,
                bytes,
                room: Arc::clone(room),
            };
            let late = Some(Box::new(late));
            return Ok(Listed { response, late });
        }
        *response.list() = unread.read_all()?;
        Ok(response.into())
    }
}

impl<M: OneList> From<M> for Listed<M> {
    fn from(response: M) -> Listed<M> {
        Listed {
            response,
            late: None,
        }
    }
}

impl<M: OneList> Measured for Listed<M> {
    fn bytes(&self) -> usize {
        self.response.encoded_len() + self.late.as_ref().map_or(0, |late| late.bytes)
    }
}

impl<M: OneList> Held<Listed<M>> {
    /// With all its records.
    pub(super) async fn whole(mut self) -> Result<Held<M>, Status> {
        let late = self.message.late.take();
        let mut held = self.map(|listed| listed.response);
        if let Some(late) = late {
            *held.message.list() = late.read_all().await?;
        }
        Ok(held)
    }
}

impl<M: OneList + Send + 'static> Answer for Held<Listed<M>> {
    type Message = M;

    fn into_response(mut self) -> Response<M> {
        match self.message.late.take() {
            Some(late) => {
                let mut held = self.map(|listed| listed.response);
                let bytes = late.bytes;
                let pieces =
                    Pieces::with_parts(&mut held.message, bytes, late.begin(M::FIELD, PATIENCE));
                held.respond(Some(pieces))
            }
            None => self.map(|listed| listed.response).into_response(),
        }
    }
}

impl Late {
    /// Has the records come one part after the other, each as an element of `field`.
    fn begin(self: Box<Self>, field: u32, patience: Duration) -> Parts {
        let (sender, parts) = mpsc::channel(1);
        tokio::spawn(async move {
            if let Err(status) = self.send_all(field, patience, &sender).await {
                // Fails when the client is gone, and then nobody is to be told.
                let _ = sender.send(Err(status)).await;
            }
        });
        parts
    }

    async fn send_all(
        mut self: Box<Self>,
        field: u32,
        patience: Duration,
        sender: &mpsc::Sender<Result<Bytes, Status>>,
    ) -> Result<(), Status> {
        let mut part = BytesMut::new();
        while !self.unread.is_empty() {
            (self, part) = self.encode(field, part).await?;
            match tokio::time::timeout(patience, sender.reserve()).await {
                Ok(Ok(permit)) => permit.send(Ok(part.split().freeze())),
                // The client is gone.
                Ok(Err(_)) => return Ok(()),
                Err(_) => {
                    while !self.unread.is_empty() && !sender.is_closed() {
                        (self, part) = self.encode(field, part).await?;
                    }
                    drop(self);
                    let _ = sender.send(Ok(part.freeze())).await;
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Reads the next records and appends them to `part`.
    async fn encode(
        mut self: Box<Self>,
        field: u32,
        mut part: BytesMut,
    ) -> Result<(Box<Self>, BytesMut), Status> {
        let room = Arc::clone(&self.room);
        let reading = room.read_long(move || {
            let (count, bytes) = self.next_part();
            part.reserve(bytes);
            self.unread.visit(count, &mut |record| {
                put_head(&mut part, field, record.len());
                part.extend_from_slice(record);
            })?;
            Ok((self, part))
        });
        reading.await
    }

    async fn read_all(self) -> Result<Vec<Bytes>, Status> {
        let room = Arc::clone(&self.room);
        room.read_long(move || Ok(self.unread.read_all()?)).await
    }

    /// How many records come next, and what they take.
    fn next_part(&self) -> (usize, usize) {
        let mut bytes = 0;
        let mut count = 0;
        for len in self.unread.lens() {
            if bytes >= PART_BYTES {
                break;
            }
            bytes += field_bytes(len);
            count += 1;
        }
        (count, bytes)
    }
}

/// LIM-4.
fn check_len(bytes: usize, max_bytes: usize) -> Result<(), Status> {
    match bytes <= max_bytes {
        true => Ok(()),
        false => Err(status::too_large(bytes)),
    }
}

/// What a record takes in a response: a tag, its length, itself.
fn field_bytes(len: usize) -> usize {
    1 + encoded_len_varint(len as u64) + len
}

#[cfg(test)]
mod tests {
    use std::ops::ControlFlow;

    use http_body_util::BodyExt as _;
    use prost::Message as _;
    use tokio::runtime::Handle;
    use tonic::body::Body;

    use super::*;
    use crate::mvcc::{RangeResult, Store};
    use crate::proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
    use crate::rpc::pieces;
    use crate::rpc::tests::filled_store;

    const KEYS: usize = 5000;

    /// An answer whose large values are late, and the same one in full.
    fn listed(store: &Store) -> (Listed<RangeResponse>, RangeResponse) {
        let request = RangeRequest {
            key: "k".into(),
            range_end: "l".into(),
            ..RangeRequest::default()
        };
        let respond = |result: RangeResult| RangeResponse {
            header: Some(ResponseHeader::default()),
            kvs: result.kvs,
            more: result.more,
            count: result.count,
        };
        let on_progress = &mut |_| ControlFlow::Continue(());
        let view = store.view().unwrap();
        let room = Arc::new(Room::new(1 << 30, PATIENCE, Handle::current()));
        let (result, unread) = view.range_unread(&request, on_progress).unwrap();
        let listed = Listed::new(respond(result), unread, &room);
        let whole = respond(store.range(&request).unwrap());
        assert_eq!(whole.kvs.len(), KEYS);
        (listed.unwrap(), whole)
    }

    #[tokio::test]
    async fn an_answer_is_the_same_whether_values_are_late_or_not() {
        for value_bytes in [100, 2000] {
            let (_dir, store) = filled_store(KEYS, value_bytes);
            let (listed, whole) = listed(&store);
            assert_eq!(listed.late.is_some(), value_bytes == 2000);
            let bytes = whole.encoded_len();
            assert_eq!(listed.bytes(), bytes);
            assert!(check_len(listed.bytes(), bytes).is_ok());
            assert_eq!(
                check_len(listed.bytes(), bytes - 1).unwrap_err().message(),
                status::too_large(bytes).message()
            );
            let response = Held::free(listed).into_response();
            let mut sent = http::Response::new(Body::empty());
            *sent.extensions_mut() = response.into_parts().2;
            let sent = pieces::send(sent)
                .into_body()
                .collect()
                .await
                .unwrap()
                .to_bytes();
            assert!(sent[5..] == whole.encode_to_vec());
            let (listed, _) = self::listed(&store);
            let held = Held::free(listed).whole().await.unwrap();
            assert!(held.message == whole);
        }
    }

    #[tokio::test]
    async fn for_a_client_that_takes_nothing_the_rest_is_read_at_once() {
        let (_dir, store) = filled_store(KEYS, 2000);
        let (listed, whole) = listed(&store);
        let late = listed.late.unwrap();
        let room = Arc::clone(&late.room);
        let bytes = late.bytes;
        let mut parts = late.begin(2, Duration::from_millis(1));
        let is_read = async {
            while Arc::strong_count(&room) > 1 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let waited = tokio::time::timeout(Duration::from_secs(60), is_read).await;
        waited.expect("it is read without the client");
        let mut read = Vec::new();
        while let Some(part) = parts.recv().await {
            read.extend_from_slice(&part.unwrap());
        }
        assert_eq!(read.len(), bytes);
        let list = RangeResponse {
            kvs: whole.kvs,
            ..RangeResponse::default()
        };
        assert!(read == list.encode_to_vec());
    }
}
