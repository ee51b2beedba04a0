//! Measures requests for single keys: puts, gets, updates as in Kubernetes, and a mix.

use std::sync::Arc;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use stele::internals::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use stele::internals::proto::etcdserverpb::request_op::Request as Operation;
use stele::internals::proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

use crate::keys::{KeySpace, random_value};
use crate::lean;
use crate::measure::{Client, Sample, Timing, closed_loop};
use crate::target::Target;
use crate::wire::{Wire, decode_record, is_record};

/// What each client of a scenario does over and over, with a random key.
#[derive(Clone, Copy, Debug)]
pub enum Point {
    Put {
        value_bytes: usize,
    },
    Get {
        is_serializable: bool,
    },
    /// Reads a key and then puts it if it is unchanged, like an update in Kubernetes. The two
    /// requests count as one operation.
    Update,
    /// Like `Update`, but without the read, and with a comparison that always succeeds.
    Txn {
        value_bytes: usize,
    },
    /// Four gets for each put.
    Mix,
}

/// The default value size.
pub const VALUE_BYTES: usize = 256;

pub async fn run(target: &Target, point: Point, count: usize, timing: Timing) -> Sample {
    closed_loop(clients(target, point, count), timing, target.processes()).await
}

/// Creates `count` clients that repeat `point`.
pub fn clients(target: &Target, point: Point, count: usize) -> Vec<PointClient> {
    let space = Arc::new(target.keys.clone());
    let client = |(number, wire)| PointClient {
        wire,
        point,
        number,
        of: count,
        space: Arc::clone(&space),
        random: StdRng::seed_from_u64(number as u64),
    };
    let wires = match point {
        Point::Put { value_bytes } if value_bytes > lean::MAX_VALUE_BYTES => target.wires(count),
        _ => target.lean_wires(count),
    };
    wires.into_iter().enumerate().map(client).collect()
}

pub struct PointClient {
    wire: Wire,
    point: Point,
    /// This client's index. `of` is the number of clients.
    number: usize,
    of: usize,
    space: Arc<KeySpace>,
    random: StdRng,
}

impl Client for PointClient {
    async fn operation(&mut self) {
        match self.point {
            Point::Put { value_bytes } => self.put(value_bytes).await,
            Point::Get { is_serializable } => self.get(is_serializable).await,
            Point::Txn { value_bytes } => {
                let key = self.space.random_key(&mut self.random);
                self.put_if(key, CompareResult::Greater, 0, value_bytes)
                    .await;
            }
            Point::Update => self.update().await,
            Point::Mix if self.random.random_ratio(1, 5) => self.put(VALUE_BYTES).await,
            Point::Mix => self.get(false).await,
        }
    }
}

impl PointClient {
    async fn put(&mut self, value_bytes: usize) {
        let request = PutRequest {
            key: self.space.random_key(&mut self.random),
            value: random_value(&mut self.random, value_bytes),
            ..PutRequest::default()
        };
        let answer = self.wire.put(request).await;
        assert!(answer.header.is_some(), "a put is answered with a header");
    }

    async fn get(&mut self, is_serializable: bool) {
        let key = self.space.random_key(&mut self.random);
        let request = RangeRequest {
            key: key.clone(),
            serializable: is_serializable,
            ..RangeRequest::default()
        };
        let answer = self.wire.range(request).await;
        assert!(
            answer.kvs.len() == 1 && is_record(&answer.kvs[0], &key, VALUE_BYTES),
            "a get answers with its key"
        );
    }

    async fn update(&mut self) {
        // Each client uses its own keys, so that conflicts do not distort the result.
        let turn = self.random.random_range(0..self.space.len() / self.of);
        let key = self.space.key(turn * self.of + self.number);
        let get = RangeRequest {
            key: key.clone(),
            ..RangeRequest::default()
        };
        let found = self.wire.range(get).await;
        assert_eq!(found.kvs.len(), 1, "a get answers with its key");
        let read = decode_record(&found.kvs[0]);
        self.put_if(key, CompareResult::Equal, read.mod_revision, VALUE_BYTES)
            .await;
    }

    async fn put_if(
        &mut self,
        key: Bytes,
        result: CompareResult,
        mod_revision: i64,
        value_bytes: usize,
    ) {
        let get = RangeRequest {
            key: key.clone(),
            ..RangeRequest::default()
        };
        let put = PutRequest {
            key: key.clone(),
            value: random_value(&mut self.random, value_bytes),
            ..PutRequest::default()
        };
        let request = TxnRequest {
            compare: vec![Compare {
                result: result.into(),
                target: CompareTarget::Mod.into(),
                key,
                target_union: Some(TargetUnion::ModRevision(mod_revision)),
                ..Compare::default()
            }],
            success: vec![RequestOp {
                request: Some(Operation::RequestPut(put)),
            }],
            failure: vec![RequestOp {
                request: Some(Operation::RequestRange(get)),
            }],
        };
        let answer = self.wire.txn(request).await;
        assert!(answer.succeeded, "nobody else puts this client's keys");
    }
}
