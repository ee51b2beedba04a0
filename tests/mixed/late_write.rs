//! stele proposes a lost write again even if the leader ran etcd. That is safe only because etcd
//! ignores a forwarded command of an earlier term.

use std::time::Duration;

use crate::support::cluster::Cluster;
use crate::support::process::Program::{Etcd, Stele};
use crate::support::process::Settings;
use crate::support::proxy::Mode;
use stele::proto::client::etcdserverpb::PutRequest;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn a_mixed_cluster_applies_a_late_write_once() {
    let mut cluster =
        Cluster::start(&[Etcd, Etcd, Stele], Settings::new(Stele).behind_proxy()).await;
    cluster.lead(0).await;
    let client = cluster.servers[2].client();
    let before = client.put("before", "").await;
    cluster.network.set(2, 0, Mode::Hold);
    let late = PutRequest {
        key: "late".into(),
        ..PutRequest::default()
    };
    let change_leader = async {
        // Lets the write reach the held link.
        tokio::time::sleep(Duration::from_millis(200)).await;
        cluster.lead(1).await;
    };
    let (written, ()) = tokio::join!(client.call(late), change_leader);
    written.unwrap();
    // The next write follows the first attempt on the same link.
    cluster.network.set(2, 0, Mode::Pass);
    cluster.lead(0).await;
    assert_eq!(client.put("after", "").await, before + 2);
    cluster.assert_running();
}
