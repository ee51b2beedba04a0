//! Members that need a long time until they serve clients.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use stele::proto::client::etcdserverpb::{LeaseLeasesRequest, MemberAddRequest};

use crate::support::process::{Program, Server, Settings};
use crate::support::wait::Wait;

/// The member leads at once, but its initial check waits for a silent learner. The holder of a
/// lease cannot renew it meanwhile.
#[tokio::test]
async fn a_lease_gets_its_whole_ttl_once_clients_are_served() {
    const CHECK_SECONDS: u64 = 2;
    const TTL_SECONDS: u64 = 2;
    let settings = Settings::new(Program::Stele)
        .argument("--experimental-initial-corrupt-check")
        .argument("--heartbeat-interval=20")
        .argument("--election-timeout=100");
    let mut server = Server::start(settings).await;
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let add = MemberAddRequest {
        peer_ur_ls: vec![format!("http://{}", silent.local_addr().unwrap())],
        is_learner: true,
    };
    server.client().must(add).await;

    let granted = Instant::now();
    server.client().grant(7, TTL_SECONDS as i64).await;
    server.kill();
    server.restart().await;

    let client = server.client();
    let wait = Wait::until("the lease ends");
    while !client.must(LeaseLeasesRequest {}).await.leases.is_empty() {
        wait.again(()).await;
    }
    // A busy machine only makes the lease last longer.
    assert!(granted.elapsed() >= Duration::from_secs(CHECK_SECONDS + TTL_SECONDS));
}

/// Under a stream of writes, each read barrier of the member takes longer than a second.
#[cfg(feature = "failpoints")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_a_slow_store_publishes_itself() {
    use stele::proto::client::etcdserverpb::{MemberListRequest, PutRequest};

    use crate::support::cluster::Cluster;

    let mut cluster = Cluster::start(&[Program::Stele; 2], Settings::new(Program::Stele)).await;
    let client = cluster.servers[0].client();
    let slow = &mut cluster.servers[1];
    slow.kill();
    let new_url = slow.url().replace("127.0.0.1", "localhost");
    assert_ne!(new_url, slow.url());
    let option = format!("--advertise-client-urls={new_url}");
    slow.settings_mut().arguments.push(option);
    slow.spawn_with_failpoint("apply_before_commit=sleep(1500)");

    let wait = Wait::until("the member has published its new URL").every_ms(50);
    loop {
        let put = PutRequest {
            key: "key".into(),
            ..PutRequest::default()
        };
        client.insist(put).await.unwrap();
        let members = client.must(MemberListRequest::default()).await.members;
        if members.iter().any(|it| it.client_ur_ls.contains(&new_url)) {
            break;
        }
        wait.again(members).await;
    }
}
