//! Tests that the reply to a write costs only the member that was asked.

use serde_json::json;

use crate::calls::post;
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Settings};
use crate::support::requests::get_request;
use crate::support::web::metric;

const RANGES: &str = "etcd_mvcc_range_total";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_members_do_not_read_the_lists_of_a_transaction() {
    let cluster = Cluster::start(&[Program::Stele; 2], Settings::new(Program::Stele)).await;
    let (asked, other) = (&cluster.servers[0], &cluster.servers[1]);
    asked.client().put("a", "").await;
    let before = metric(&other.address(), RANGES).await.unwrap();

    let mut success = vec![json!({"request_range": {"key": "YQ=="}}); 100];
    success.push(json!({"request_put": {"key": "YQ=="}}));
    let reply = post(asked, "kv/txn", json!({"success": success})).await;
    assert_eq!(reply["succeeded"], true, "{reply}");

    // This read waits until the other member has applied the transaction.
    other.client().must(get_request("a")).await;
    let ranges = metric(&other.address(), RANGES).await.unwrap() - before;
    assert!((1.0..100.0).contains(&ranges), "{ranges}");
}
