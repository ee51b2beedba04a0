//! Tests which member the commands dial, and what they say of a member that cannot dial its peer.

use stele::proto::client::etcdserverpb::MemberUpdateRequest;

use crate::support::child::Command;
use crate::support::client::certified;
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

/// The given options name no CA file, and the system's CAs have not signed the peer's certificate.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_move_fails_if_the_member_could_not_dial_a_peer() {
    let settings = Settings::new(Program::Stele).peer_tls();
    let settings = settings.argument("--peer-auto-tls");
    let cluster = Cluster::start(&[Program::Stele; 2], settings).await;

    let output = Command::new(Program::Stele.path())
        .args(["check", "move", "--endpoints", &cluster.servers[0].url()])
        .args(["--", "--name=member0"])
        .output()
        .unwrap();

    let text = printed(&output);
    let words = format!("cannot dial {}", cluster.servers[1].advertised_peer_url());
    let finding = text.lines().find(|line| line.contains(&words));
    assert!(finding.expect(&text).starts_with("fail"), "{text}");
    assert_eq!(output.status.code(), Some(1), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_move_only_warns_if_the_ca_file_holds_only_other_members() {
    let mut cluster = Cluster::start(&[Program::Stele], Settings::new(Program::Stele)).await;
    // Without a peer, a refused certificate would only be a warning.
    let learner = cluster.reserve();
    cluster.add_learner(learner, 0).await;

    let own = certified::file("server");
    let others = certified::file("ca");
    for (host, verdict, words) in [
        ("127.0.0.1", "warn", "its chain was not verified"),
        ("127.0.0.2", "fail", "not valid for name"),
    ] {
        let line = format!(
            "check move --endpoints {} -- --listen-peer-urls=https://{host}:2380 \
             --initial-advertise-peer-urls=https://{host}:2380 --peer-client-cert-auth",
            cluster.servers[0].url()
        );
        let output = Command::new(Program::Stele.path())
            .args(line.split(' '))
            .args(["--peer-cert-file", &own, "--peer-key-file", &own])
            .args(["--peer-trusted-ca-file", &others])
            .output()
            .unwrap();

        let text = printed(&output);
        let finding = text.lines().find(|line| line.contains(words));
        assert!(finding.expect(&text).starts_with(verdict), "{text}");
        assert_eq!(text.contains("fail  peers"), verdict == "fail", "{text}");
    }
}
