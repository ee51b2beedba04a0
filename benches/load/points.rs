//! Measures requests for single keys: puts, gets, and updates as in Kubernetes.

use std::sync::Arc;

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use stele::internals::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use stele::internals::proto::etcdserverpb::request_op::Request as Operation;
use stele::internals::proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

use crate::keys::{KeySpace, random_value};
use crate::measure::{Client, Sample, Timing, closed_loop};
use crate::target::Target;
use crate::wire::{Wire, is_record};

/// What each client of a scenario does over and over, with a random key.
#[derive(Clone, Copy, Debug)]
pub enum Point {
    Put,
    Get,
    /// A put behind a comparison that always succeeds, with a get in the other branch.
    Txn,
}

pub async fn run(target: &Target, point: Point, count: usize, timing: Timing) -> Sample {
    let space = Arc::new(target.keys.clone());
    let mut clients = Vec::new();
    for (number, wire) in target.lean_wires(count).into_iter().enumerate() {
        clients.push(PointClient {
            wire,
            point,
            value_bytes: target.value_bytes,
            space: Arc::clone(&space),
            random: StdRng::seed_from_u64(number as u64),
        });
    }
    closed_loop(clients, timing, target.processes()).await
}

struct PointClient {
    wire: Wire,
    point: Point,
    value_bytes: usize,
    space: Arc<KeySpace>,
    random: StdRng,
}

impl Client for PointClient {
    async fn operation(&mut self) {
        match self.point {
            Point::Put => self.put().await,
            Point::Get => self.get().await,
            Point::Txn => self.txn().await,
        }
    }
}

impl PointClient {
    async fn put(&mut self) {
        let request = PutRequest {
            key: self.space.random_key(&mut self.random),
            value: random_value(&mut self.random, self.value_bytes),
            ..PutRequest::default()
        };
        let answer = self.wire.put(request).await;
        assert!(answer.header.is_some(), "a put is answered with a header");
    }

    async fn get(&mut self) {
        let key = self.space.random_key(&mut self.random);
        let request = RangeRequest {
            key: key.clone(),
            ..RangeRequest::default()
        };
        let answer = self.wire.range(request).await;
        assert!(
            answer.kvs.len() == 1 && is_record(&answer.kvs[0], &key, self.value_bytes),
            "a get answers with its key"
        );
    }

    async fn txn(&mut self) {
        let key = self.space.random_key(&mut self.random);
        let get = RangeRequest {
            key: key.clone(),
            ..RangeRequest::default()
        };
        let put = PutRequest {
            key: key.clone(),
            value: random_value(&mut self.random, self.value_bytes),
            ..PutRequest::default()
        };
        let request = TxnRequest {
            compare: vec![Compare {
                result: CompareResult::Greater.into(),
                target: CompareTarget::Mod.into(),
                key,
                target_union: Some(TargetUnion::ModRevision(0)),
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
        assert!(answer.succeeded, "every key exists");
    }
}
