//! Clients that increment shared counters by compare-and-swap, through every member.
//!
//! Both branches of each transaction also put a receipt under a key of its own. The receipts tell
//! what became of the calls that got no response, and show a transaction that was applied twice.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use stele::proto::client::etcdserverpb::request_op::Request;
use stele::proto::client::etcdserverpb::{RangeRequest, RequestOp};
use stele::proto::client::mvccpb::KeyValue;
use tokio::task::JoinSet;
use tonic::Status;

use crate::support::client::{ATTEMPT, Client};
use crate::support::process::{Program, Server, Settings};
use crate::support::requests::{get_request, put_if_unchanged, put_request};
use crate::support::wait::{PAUSE, Wait};

const COUNTERS: [&str; 2] = ["counters/a", "counters/b"];

/// Clients take turns on the first counter only. etcd and the former release ignore the variable.
pub fn with_turns(program: Program) -> Settings {
    Settings::new(program).variable("ETCD_STELE_TAKE_TURNS", COUNTERS[0])
}

/// The clients stop when this is dropped.
pub struct Counters {
    /// By receipt: the counter that the call incremented, or nothing if its compare failed.
    acknowledged: Arc<Mutex<HashMap<Bytes, &'static str>>>,
    _tasks: JoinSet<()>,
}

impl Counters {
    pub fn start(members: &[Server]) -> Counters {
        let acknowledged = Arc::new(Mutex::new(HashMap::new()));
        let mut tasks = JoinSet::new();
        for (member, counter) in members.iter().flat_map(|it| COUNTERS.map(|key| (it, key))) {
            let (client, acknowledged) = (member.client().timeout(ATTEMPT), acknowledged.clone());
            tasks.spawn(async move {
                loop {
                    let receipt = format!("counters/receipts/{:x}", rand::random::<u64>()).into();
                    match increment(&client, counter, &receipt).await {
                        Ok(outcome) => _ = acknowledged.lock().insert(receipt, outcome),
                        Err(_) => tokio::time::sleep(PAUSE).await,
                    }
                }
            });
        }
        Counters {
            acknowledged,
            _tasks: tasks,
        }
    }

    /// Waits until each counter has this many more acknowledged increments.
    pub async fn wait_for(&self, increments: usize) {
        let count = |key| {
            self.acknowledged
                .lock()
                .values()
                .filter(|it| **it == key)
                .count()
        };
        let wait = Wait::until("the counters grow");
        for (key, goal) in COUNTERS.map(|key| (key, count(key) + increments)) {
            while count(key) < goal {
                wait.again((key, count(key), goal)).await;
            }
        }
    }

    /// Stops the clients. On each member, the responses, receipts and counters must then match.
    pub async fn check(self, members: &[Server]) {
        let acknowledged = self.acknowledged.lock().clone();
        drop(self);
        for member in members {
            let all = RangeRequest {
                range_end: "counters0".into(),
                ..get_request("counters/")
            };
            let found = member.client().must(all).await.kvs;
            let (counters, receipts) = found.split_at(COUNTERS.len());
            for counter in counters {
                let increments = receipts.iter().filter(|it| it.value == counter.key);
                assert_eq!(value_of(counter), increments.count(), "{counter:?}");
            }
            let mut missing = acknowledged.clone();
            for receipt in receipts {
                assert_eq!(receipt.version, 1, "applied twice: {receipt:?}");
                if let Some(outcome) = missing.remove(&receipt.key) {
                    assert_eq!(receipt.value, outcome, "a wrong response: {receipt:?}");
                }
            }
            assert!(missing.is_empty(), "acknowledged, but lost: {missing:?}");
        }
    }
}

/// Tries once, and returns the value that the receipt must have.
async fn increment(
    client: &Client,
    counter: &'static str,
    receipt: &Bytes,
) -> Result<&'static str, Status> {
    let found = client.call(get_request(counter)).await?.kvs.pop();
    let (seen, value) = found.map_or((0, 0), |it| (it.mod_revision, value_of(&it)));
    let note = |outcome: &'static str| RequestOp {
        request: Some(Request::RequestPut(put_request(
            receipt,
            &outcome.into(),
            0,
        ))),
    };
    let mut txn = put_if_unchanged(&counter.into(), seen, &(value + 1).to_string().into());
    txn.success.push(note(counter));
    txn.failure.push(note(""));
    let has_succeeded = client.call(txn).await?.succeeded;
    Ok(if has_succeeded { counter } else { "" })
}

fn value_of(counter: &KeyValue) -> usize {
    str::from_utf8(&counter.value).unwrap().parse().unwrap()
}
