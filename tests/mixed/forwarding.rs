//! Tests the requests that a follower forwards to the leader outside of raft: lease renewals, TTL
//! queries and promotions. One of the two members runs etcd, and the other runs stele.

use bytes::Bytes;
use stele::proto::client::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseTimeToLiveRequest, MemberPromoteRequest,
};

use crate::accounts::{assert_tokens_are_shared, enable_auth};
use crate::hasty_settings;
use crate::support::cluster::Cluster;
use crate::support::process::Program::{self, Etcd, Stele};
use crate::support::requests::put_request;
use crate::support::wait::Wait;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn stele_forwards_to_etcd() {
    forward(Stele, Etcd).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn etcd_forwards_to_stele() {
    forward(Etcd, Stele).await;
}

async fn forward(follower: Program, leader: Program) {
    let mut cluster = Cluster::start(&[follower, leader], hasty_settings()).await;
    cluster.lead(1).await;
    assert_leases_are_forwarded(&cluster, 0).await;
    assert_promotion_is_forwarded(&mut cluster, follower).await;
    enable_auth(&cluster.root(0).await).await;
    assert_tokens_are_shared(&cluster).await;
    assert_leases_are_forwarded(&cluster, 0).await;
    assert_promotion_is_forwarded(&mut cluster, leader).await;
    cluster.assert_agreement().await;
}

/// Uses a lease through a follower. Only the leader tracks the lease's TTL and can renew it.
pub async fn assert_leases_are_forwarded(cluster: &Cluster, follower: usize) {
    const TTL: i64 = 600;
    const UNKNOWN: i64 = 404;
    let root = cluster.root(follower).await;
    let id = root.must(LeaseGrantRequest { id: 0, ttl: TTL }).await.id;
    let key = Bytes::from(format!("leased/{id:x}"));
    root.must(put_request(&key, &key, id)).await;
    let question = |id| LeaseTimeToLiveRequest { id, keys: true };
    let wait = Wait::until("the lease has aged");
    let aged = loop {
        let reply = root.must(question(id)).await;
        if reply.ttl < TTL - 1 {
            break reply;
        }
        wait.again(reply).await;
    };
    assert_eq!((aged.id, aged.granted_ttl, aged.keys), (id, TTL, vec![key]));
    assert!(aged.ttl > 0, "{} s are left", aged.ttl);
    // Retry, because on a busy machine the TTL may drop again between the renewal and the query.
    let wait = Wait::until("a renewal has extended the lease");
    loop {
        let renewed = root.must(LeaseKeepAliveRequest { id }).await;
        assert_eq!((renewed.id, renewed.ttl), (id, TTL));
        let reply = root.must(question(id)).await;
        if reply.ttl >= TTL - 1 {
            break;
        }
        wait.again(reply).await;
    }
    let renewed = root.must(LeaseKeepAliveRequest { id: UNKNOWN }).await;
    assert_eq!(renewed.ttl, 0);
    assert_eq!(root.must(question(UNKNOWN)).await.ttl, -1);
}

/// Promotes a new learner through member 0, and checks that the leader refuses a promotion before
/// the learner has started and after it has become a voter.
async fn assert_promotion_is_forwarded(cluster: &mut Cluster, program: Program) {
    let learner = cluster.reserve();
    cluster.add_learner(learner, 0).await;
    let root = cluster.root(0).await;
    let id = cluster.id(learner, &root).await;
    let refusal = async |id| {
        let answer = root.insist(MemberPromoteRequest { id }).await;
        answer.unwrap_err().message().to_owned()
    };
    let only_learners = "etcdserver: can only promote a learner member";
    let in_sync = format!("{only_learners} which is in sync with leader");
    assert_eq!(refusal(id).await, in_sync);
    cluster.spawn_added(learner, program);
    cluster.wait_until_serving(learner).await;
    cluster.promote(learner, 0).await;
    assert_eq!(refusal(id).await, only_learners);
    assert_eq!(refusal(404).await, "etcdserver: member not found");
}
