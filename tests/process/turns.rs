//! Tests `--stele-take-turns` with real members. A client's host is its source address on loopback.

use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use tonic::transport::Endpoint;

use crate::passwords::enable_auth;
use crate::support::client::Client;
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};
use crate::support::proxy::Mode;
use crate::support::requests::{get_request, put_if_unchanged};
use crate::support::wait::Wait;
use crate::support::web::metric;

const KEY: &str = "/turns/key";

fn with_turns() -> Settings {
    Settings::new(Program::Stele).argument("--stele-take-turns=/turns/")
}

/// A turn of ten seconds does not expire during a test, even on a busy machine.
fn with_long_turns() -> Settings {
    with_turns()
        .argument("--heartbeat-interval=10000")
        .argument("--election-timeout=50000")
}

fn client_from(host: &str, server: &Server) -> Client {
    let endpoint = Endpoint::from_shared(server.url()).unwrap();
    let endpoint = endpoint.local_address(Some(host.parse().unwrap()));
    Client::on(endpoint.connect_lazy())
}

/// Returns whether the swap has won.
async fn swap(client: &Client, key: &'static str, seen: i64) -> bool {
    let txn = put_if_unchanged(&key.into(), seen, &"swapped".into());
    client.call(txn).await.unwrap().succeeded
}

async fn value(server: &Server, name: &str) -> f64 {
    metric(&server.address(), name).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_swap_of_a_contested_key_waits_for_the_loser() {
    let settings = with_long_turns().argument("--warning-unary-request-duration=1us");
    let server = Server::start(settings).await;
    let loser = client_from("127.0.0.2", &server);
    let rival = client_from("127.0.0.3", &server);
    let stale = rival.put(KEY, "").await;
    rival.put(KEY, "").await;
    assert!(!swap(&loser, KEY, stale).await);

    // A put, a creation and swaps of other keys pass.
    let current = rival.put(KEY, "").await;
    assert!(!swap(&rival, KEY, 0).await);
    for key in ["/turns/other", "/elsewhere"] {
        let seen = rival.put(key, "").await;
        assert!(swap(&rival, key, seen).await);
    }
    assert!(!swap(&loser, "/elsewhere", stale).await);
    assert!(!swap(&rival, "/elsewhere", stale).await);
    assert_eq!(value(&server, "stele_turn_waits_total").await, 0.0);

    // The rival's swap is sent first, and has the current revision.
    let mut waiting = pin!(swap(&rival, KEY, current));
    let early = tokio::time::timeout(Duration::from_millis(300), waiting.as_mut()).await;
    assert!(early.is_err(), "the swap has not waited");
    rival.must(get_request(KEY)).await;
    assert!(swap(&loser, KEY, current).await);
    assert!(!waiting.await);

    assert_eq!(value(&server, "stele_turn_waits_total").await, 1.0);
    assert!(value(&server, "stele_turn_wait_seconds_total").await > 0.0);
    assert_eq!(value(&server, "stele_turns_expired_total").await, 0.0);
    let wait = Wait::until("the warning about the slow call names the wait");
    while !server.log_tail().contains("waited for its turn") {
        wait.again(server.log_tail()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_that_ends_while_it_waits_writes_nothing() {
    let server = Server::start(with_long_turns()).await;
    let loser = client_from("127.0.0.2", &server);
    let rival = client_from("127.0.0.3", &server);
    let current = rival.put(KEY, "old").await;
    assert!(!swap(&loser, KEY, current + 1).await);

    let hasty = rival.clone().timeout(Duration::from_millis(500));
    let txn = put_if_unchanged(&KEY.into(), current, &"new".into());
    hasty.call(txn).await.unwrap_err();
    let wait = Wait::until("the server has ended the call");
    while value(&server, "stele_turn_waits_total").await == 0.0 {
        wait.again("the swap still waits").await;
    }
    assert!(swap(&loser, KEY, current).await);
    assert_eq!(rival.must(get_request(KEY)).await.kvs[0].version, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_without_a_token_is_refused_before_it_waits() {
    let server = Server::start(with_long_turns().argument("--bcrypt-cost=4")).await;
    assert!(!swap(&client_from("127.0.0.2", &server), KEY, 7).await);
    enable_auth(&server).await;

    let txn = put_if_unchanged(&KEY.into(), 7, &"".into());
    let refusal = server.client().call(txn).await.unwrap_err();
    assert_eq!(refusal.message(), "etcdserver: user name is empty");
    assert_eq!(value(&server, "stele_turn_waits_total").await, 0.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_turn_of_a_client_that_never_returns_expires() {
    let server = Server::start(with_turns()).await;
    let rival = client_from("127.0.0.3", &server);
    let current = rival.put(KEY, "").await;
    assert!(!swap(&client_from("127.0.0.2", &server), KEY, current + 1).await);
    assert!(swap(&rival, KEY, current).await);
    assert_eq!(value(&server, "stele_turns_expired_total").await, 1.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_tag_does_not_lower_the_limit_on_a_request() {
    let server = Server::start(with_turns().argument("--max-request-bytes=300")).await;
    let client = server.client();
    let mut refusals = 0;
    for value_bytes in 200..300 {
        let mut refused = Vec::new();
        for key in [KEY, "/other/key"] {
            let txn = put_if_unchanged(&key.into(), 1, &vec![0; value_bytes].into());
            refused.push(client.call(txn).await.is_err());
        }
        assert_eq!(refused[0], refused[1], "{value_bytes} bytes");
        refusals += usize::from(refused[0]);
    }
    assert!((1..100).contains(&refusals), "{refusals}");
}

/// Each client swaps through its endpoints in rotation, until all together have won 90 times.
/// Returns the wins of each.
async fn race(clients: &[Vec<Client>]) -> Vec<usize> {
    clients[0][0].put(KEY, "").await;
    let total = AtomicUsize::new(0);
    let run = async |endpoints: &Vec<Client>| {
        let mut wins = 0;
        for client in endpoints.iter().cycle() {
            if total.load(Ordering::Relaxed) >= 90 {
                break;
            }
            let seen = client.must(get_request(KEY)).await.kvs[0].mod_revision;
            if swap(client, KEY, seen).await {
                wins += 1;
                total.fetch_add(1, Ordering::Relaxed);
            }
        }
        wins
    };
    join_all(clients.iter().map(run)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_far_from_the_leader_win_their_share() {
    let settings = with_turns()
        .behind_proxy()
        .argument("--heartbeat-interval=1000")
        .argument("--election-timeout=5000");
    let cluster = Cluster::start(&[Program::Stele; 3], settings).await;
    let delay = Mode::Delay(Duration::from_millis(2));
    for number in cluster.voters() {
        cluster.set_links(number, delay, delay);
    }

    let servers = &cluster.servers;
    let local = Vec::from_iter(servers.iter().map(|server| vec![server.client()]));
    let mut remote = Vec::new();
    for host in ["127.0.0.2", "127.0.0.3", "127.0.0.4"] {
        remote.push(Vec::from_iter(
            servers.iter().map(|server| client_from(host, server)),
        ));
    }
    for clients in [local, remote] {
        let wins = race(&clients).await;
        assert!(wins.iter().all(|wins| *wins >= 18), "{wins:?}");
    }
}
