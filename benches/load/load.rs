//! Fills a server with a data set, using concurrent transactions of 100 puts.

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use stele::internals::proto::etcdserverpb::request_op::Request as Operation;
use stele::internals::proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use tokio::task::JoinSet;

use crate::keys::{KeySpace, random_value};
use crate::target::Target;
use crate::wire::Wire;

/// Puts per transaction. This is below etcd's default limit of 128 operations.
const BATCH: usize = 100;

/// The number of concurrent transactions. A higher number does not make etcd faster.
const WRITERS: usize = 16;

/// Puts each of the target's keys once.
pub async fn put_all(target: &Target) {
    let mut tasks = JoinSet::new();
    for (writer, wire) in target.wires(WRITERS).into_iter().enumerate() {
        let space = target.keys.clone();
        tasks.spawn(put_batches(wire, writer, space, target.value_bytes));
    }
    tasks.join_all().await;
}

/// Puts the batches of one writer. The writers' batches alternate.
async fn put_batches(mut wire: Wire, writer: usize, space: KeySpace, value_bytes: usize) {
    let mut random = StdRng::seed_from_u64(writer as u64);
    for first in (writer * BATCH..space.len()).step_by(WRITERS * BATCH) {
        let mut request = TxnRequest::default();
        for number in first..space.len().min(first + BATCH) {
            let put = PutRequest {
                key: space.key(number),
                value: random_value(&mut random, value_bytes),
                ..PutRequest::default()
            };
            request.success.push(RequestOp {
                request: Some(Operation::RequestPut(put)),
            });
        }
        let answer = wire.txn(request).await;
        assert!(answer.succeeded, "a transaction of puts did not put");
    }
}
