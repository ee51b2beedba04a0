//! Tests which member the commands dial, and what they say of a member that cannot dial its peer.

use stele::proto::client::etcdserverpb::MemberUpdateRequest;

use crate::support::cluster::Cluster;
use crate::support::cluster::agreement::{printed, run_stele};
use crate::support::process::{Program, Settings};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_cluster_fails_while_a_member_depends_on_its_peers_connection() {
    let mut cluster = Cluster::start(&[Program::Stele; 2], Settings::new(Program::Stele)).await;
    let client = cluster.root(1).await;
    let id = cluster.id(1, &client).await;
    let advertise = async |url| {
        let peer_ur_ls = vec![url];
        client.must(MemberUpdateRequest { id, peer_ur_ls }).await;
    };

    let unused = cluster.reserve();
    advertise(cluster.servers[unused].peer_url()).await;
    cluster.root(0).await.put("after", "the update").await;
    cluster.servers[0].stop().await;
    cluster.servers[0].restart().await;

    let checked = run_stele("check cluster", &cluster.urls(), false).await;
    let text = printed(&checked);
    assert_eq!(checked.status.code(), Some(1), "{text}");
    assert!(text.contains(&format!("cannot dial {id:x}")), "{text}");

    advertise(cluster.servers[1].advertised_peer_url()).await;
    cluster.assert_agreement().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_is_the_last_choice_among_the_endpoints() {
    let mut cluster = Cluster::start(&[Program::Stele], Settings::new(Program::Stele)).await;
    let learner = cluster.reserve();
    cluster.join(learner, Program::Stele, 0).await;
    let urls = [learner, 0].map(|number| cluster.servers[number].url());

    let put = run_stele("put key value", &urls, false).await;
    assert!(put.status.success(), "{}", printed(&put));

    cluster.servers[0].kill();
    let get = run_stele("get key --consistency=s", &urls, false).await;
    assert!(get.status.success(), "{}", printed(&get));
}
