//! The responses of the limit server. That server stores nothing, so it shows the best performance
//! that the transport and the client allow.

use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use prost::Message as _;
use stele::internals::proto::etcdserverpb::request_op::Request as Operation;
use stele::internals::proto::etcdserverpb::response_op::Response as Outcome;
use stele::internals::proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use stele::internals::proto::mvccpb::event::EventType;
use stele::internals::proto::mvccpb::{Event, KeyValue};

use super::watches::Watches;
use crate::keys::KeySpace;

/// Precomputed responses.
pub(super) struct Content {
    keys: usize,
    /// A complete encoded record, used in the responses to list requests.
    record: Bytes,
    /// The encoded fields that follow the key in a record.
    after_key: Bytes,
    /// The value that every deleted key had.
    value: Bytes,
    pub(super) revision: AtomicI64,
    pub(super) watches: Watches,
}

impl Content {
    pub(super) fn new(keys: usize, value_bytes: usize) -> Content {
        let without_key = KeyValue {
            create_revision: 2,
            mod_revision: 3,
            version: 1,
            value: crate::keys::random_value(&mut rand::SeedableRng::seed_from_u64(1), value_bytes),
            ..KeyValue::default()
        };
        let record = KeyValue {
            key: KeySpace::new(crate::keys::PREFIX, 1).key(0),
            ..without_key.clone()
        };
        Content {
            keys,
            record: record.encode_to_vec().into(),
            after_key: without_key.encode_to_vec().into(),
            value: without_key.value,
            revision: AtomicI64::new(3),
            watches: Watches::default(),
        }
    }

    pub(super) fn header(&self) -> Option<ResponseHeader> {
        Some(header_at(self.revision.load(Ordering::Relaxed)))
    }

    pub(super) fn range(&self, request: &RangeRequest) -> RangeResponse {
        let header = self.header();
        if request.range_end.is_empty() {
            let mut record = Vec::with_capacity(2 + request.key.len() + self.after_key.len());
            prost::encoding::bytes::encode(1, &request.key, &mut record);
            record.extend_from_slice(&self.after_key);
            return RangeResponse {
                header,
                kvs: vec![record.into()],
                more: false,
                count: 1,
            };
        }
        let limit = usize::try_from(request.limit).unwrap_or_default();
        let listed = match limit {
            _ if request.count_only => 0,
            0 => self.keys,
            limit => limit.min(self.keys),
        };
        RangeResponse {
            header,
            kvs: vec![self.record.clone(); listed],
            more: !request.count_only && listed < self.keys,
            count: i64::try_from(self.keys).expect("a count of keys"),
        }
    }

    /// A put that replaces a value shows its own value as the previous one.
    pub(super) fn put(&self, request: &PutRequest, is_replacing: bool) -> PutResponse {
        let header = self.next_header();
        self.watches.send(&request.key, header, || {
            let record = KeyValue {
                key: request.key.clone(),
                value: request.value.clone(),
                create_revision: header.revision - i64::from(is_replacing),
                mod_revision: header.revision,
                version: 1,
                lease: 0,
            };
            Event {
                prev_kv: is_replacing.then(|| record.clone()),
                kv: Some(record),
                ..Event::default()
            }
        });
        PutResponse {
            header: Some(header),
            ..PutResponse::default()
        }
    }

    fn delete(&self, request: &DeleteRangeRequest) -> DeleteRangeResponse {
        let header = self.next_header();
        let record = |value| KeyValue {
            key: request.key.clone(),
            value,
            mod_revision: header.revision,
            ..KeyValue::default()
        };
        self.watches.send(&request.key, header, || Event {
            r#type: EventType::Delete.into(),
            kv: Some(record(Bytes::new())),
            prev_kv: Some(record(self.value.clone())),
        });
        DeleteRangeResponse {
            header: Some(header),
            deleted: 1,
            ..DeleteRangeResponse::default()
        }
    }

    /// Every compare succeeds. Kubernetes adds a failure branch only if it replaces a value.
    pub(super) fn txn(&self, request: &TxnRequest) -> TxnResponse {
        let is_replacing = !request.failure.is_empty();
        let mut header = self.header();
        let respond = |operation: &RequestOp| ResponseOp {
            response: Some(match &operation.request {
                Some(Operation::RequestRange(range)) => Outcome::ResponseRange(self.range(range)),
                Some(Operation::RequestPut(put)) => {
                    let response = self.put(put, is_replacing);
                    header = response.header;
                    Outcome::ResponsePut(response)
                }
                Some(Operation::RequestDeleteRange(delete)) => {
                    let response = self.delete(delete);
                    header = response.header;
                    Outcome::ResponseDeleteRange(response)
                }
                other => panic!("the limit does not serve {other:?}"),
            }),
        };
        TxnResponse {
            responses: request.success.iter().map(respond).collect(),
            header,
            succeeded: true,
        }
    }

    fn next_header(&self) -> ResponseHeader {
        header_at(self.revision.fetch_add(1, Ordering::Relaxed) + 1)
    }
}

fn header_at(revision: i64) -> ResponseHeader {
    ResponseHeader {
        cluster_id: 1,
        member_id: 1,
        revision,
        raft_term: 2,
    }
}
