//! Tests of whole nodes in this process.

use std::future::{pending, ready};
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::mpsc::sync_channel;

use ::http::HeaderMap;
use tokio::task::JoinSet;
use tower::Service as _;

use super::*;
use crate::auth::{Passwords, ROOT, table};
use crate::config::{self, Request};
use crate::http::dial::{self, Dialer};
use crate::http::tls::{ClientTls, KeyPair, Trust};
use crate::machine::command::{MemberChange, MemberChangeKind, Origin};
use crate::proto::etcdserverpb::Member;

fn config(data_dir: &Path) -> Config {
    config_of(
        data_dir,
        &[
            "--listen-client-urls=http://127.0.0.1:0",
            "--advertise-client-urls=http://127.0.0.1:2379",
            "--listen-peer-urls=http://127.0.0.1:0",
        ],
    )
}

fn config_of(data_dir: &Path, args: &[&str]) -> Config {
    config_with(data_dir, args, &[])
}

fn config_with(data_dir: &Path, args: &[&str], variables: &[(&str, &str)]) -> Config {
    let data_dir = data_dir.to_str().expect("temporary paths are UTF-8");
    let args = [&["--data-dir", data_dir], args].concat();
    let args = args.iter().map(|arg| (*arg).to_owned());
    let variables = variables.iter();
    let variables = variables.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    match config::read(args, variables) {
        Ok(Request::Serve(config)) => *config,
        _ => panic!("a command line of our own"),
    }
}

#[tokio::test]
async fn a_removed_member_stays_for_its_last_messages() {
    let told = ending(pending(), ready(()), || ready(()));
    assert_eq!(told.await, Ending::Removed);
    // This member keeps running after its removal, so the failure ends it.
    let fails = tokio::task::yield_now();
    let staying = ending(fails, ready(()), pending);
    assert_eq!(staying.await, Ending::Failed);
}

fn dialer(tls: ClientTls) -> Dialer {
    Dialer::new(dial::DialSettings {
        tls: Some(tls),
        local_address: None,
        connect_limit: Duration::from_secs(10),
        ping_interval: Duration::from_secs(10),
        ping_timeout: Duration::from_secs(10),
    })
}

/// The data directory contains only the certificates' folder, as after a failed start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_makes_its_own_certificates_once() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("data");
    std::fs::create_dir_all(data_dir.join("fixtures/peer")).unwrap();
    let config = || {
        config_of(
            &data_dir,
            &[
                "--auto-tls",
                "--peer-auto-tls",
                "--listen-client-urls=https://127.0.0.1:0",
                "--advertise-client-urls=https://127.0.0.1:2379",
                "--listen-peer-urls=https://127.0.0.1:0",
                "--initial-advertise-peer-urls=https://127.0.0.1:2380",
                "--initial-cluster=default=https://127.0.0.1:2380",
            ],
        )
    };
    let mut made = Vec::new();
    for _ in 0..2 {
        let node = Node::start(config()).await.unwrap();
        let url = format!("https://{}", node.client_addrs()[0])
            .parse()
            .unwrap();
        let trust = Trust::Authorities(data_dir.join("fixtures/client/cert.pem"));
        let dialer = dialer(ClientTls {
            trust,
            ..config().peer_tls.dial.unwrap()
        });
        let dialed = dialer.dial::<String>(&url, HeaderMap::new()).await;
        assert!(dialed.is_ok(), "{:?}", dialed.err());
        node.stop().await;
        let peer = data_dir.join("fixtures/peer/cert.pem");
        made.push(std::fs::read(peer).unwrap());
    }
    assert_eq!(made[0], made[1]);
}

#[tokio::test]
async fn a_chore_that_panics_is_noticed() {
    let mut running = JoinSet::new();
    running.spawn(pending());
    running.spawn(async {});
    let chores = Chores::supervise(running);
    let broken = chores.broken.clone();
    tokio::task::yield_now().await;
    chores.stop().await;
    assert!(!broken.is_cancelled(), "one was done, one was stopped");

    let mut running = JoinSet::new();
    running.spawn(pending());
    running.spawn(async { panic!("as a chore does not") });
    let chores = Chores::supervise(running);
    chores.broken.cancelled().await;
    chores.stop().await;
}

/// Such a proposal might be applied through a snapshot, and would then never get a reply.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_known_proposes_nothing_at_its_start() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("data");
    let node = Node::start(config(&data_dir)).await.unwrap();
    let applied = node.consensus.status().applied_index;
    assert_eq!(node.published.members()[0].client_ur_ls.len(), 1);
    node.stop().await;
    let node = Node::start(config(&data_dir)).await.unwrap();
    // The only new entry is the leader's empty one.
    assert_eq!(node.consensus.status().applied_index, applied + 1);
    node.stop().await;
}

/// Client reads may block all worker threads on disk I/O. Peers must still get responses.
#[test]
fn other_members_are_answered_whatever_clients_wait_for() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("peers");
    let config = config_of(
        &dir.path().join("data"),
        &[
            "--listen-client-urls=http://127.0.0.1:0",
            "--advertise-client-urls=http://127.0.0.1:2379",
            &format!("--listen-peer-urls=unix://{}", socket.display()),
        ],
    );
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    let node = runtime.block_on(Node::start(config)).unwrap();
    let (begin, has_begun) = sync_channel(1);
    let (end, has_ended) = sync_channel::<()>(1);
    runtime.spawn(async move {
        begin.send(()).unwrap();
        // Block the only worker thread until `end` is dropped.
        let _ = has_ended.recv();
    });
    has_begun.recv().unwrap();

    let mut stream = UnixStream::connect(&socket).unwrap();
    // A generous timeout that only keeps the test from hanging.
    let limit = Some(Duration::from_secs(60));
    stream.set_read_timeout(limit).unwrap();
    let request = b"GET /version HTTP/1.0\r\n\r\n";
    stream.write_all(request).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.0 200 OK\r\n"), "{answer}");
    drop(end);
    runtime.block_on(node.stop());
}

/// URLs on a loopback address derived from our process id, so that the ports are free.
fn member_urls(count: usize) -> Vec<String> {
    let [.., high, low] = std::process::id().to_be_bytes();
    let url = |number| format!("http://127.77.{high}.{low}:{}", 7000 + number);
    (0..count).map(url).collect()
}

/// The configuration of member `number` in a new cluster with these peer URLs.
fn founder(data_dir: &Path, urls: &[String], number: usize, args: &[&str]) -> Config {
    let members = urls.iter().enumerate();
    let members: Vec<String> = members
        .map(|(number, url)| format!("m{number}={url}"))
        .collect();
    let own = |flag: &str| format!("--{flag}={}", urls[number]);
    let founding = [
        &format!("--name=m{number}"),
        &own("listen-peer-urls"),
        &own("initial-advertise-peer-urls"),
        &format!("--initial-cluster={}", members.join(",")),
        "--listen-client-urls=http://127.0.0.1:0",
        "--advertise-client-urls=http://127.0.0.1:2379",
        "--bcrypt-cost=4",
    ];
    let password = [
        ("STELE_BITNAMI_VARIABLES", "yes"),
        ("ETCD_ROOT_PASSWORD", "secret"),
    ];
    config_with(data_dir, &[&founding, args].concat(), &password)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_start_together_make_one_user_root() {
    let dir = tempfile::tempdir().unwrap();
    let urls = member_urls(3);
    let start = |number: usize| {
        let data_dir = dir.path().join(number.to_string());
        Node::start(founder(&data_dir, &urls, number, &[]))
    };
    let (first, second, third) = tokio::join!(start(0), start(1), start(2));
    let nodes = [first.unwrap(), second.unwrap(), third.unwrap()];
    for node in &nodes {
        let permissions = node.published.permissions().clone();
        assert!(permissions.is_enabled());
        // Root was added once and granted its role once.
        assert_eq!(permissions.revision(), 3);
        assert!(permissions.user(ROOT).unwrap().is_root());
        let root = table::user(&node.engine, ROOT).unwrap().unwrap();
        let password = "secret".to_owned().into();
        let verify = Passwords::new(4)
            .verify(password, Some(root.password.into()))
            .await;
        assert!(verify.unwrap());
    }
    for node in nodes {
        node.stop().await;
    }
}

/// During an in-place restore, the first new members find old members at their peers' URLs (etcd's
/// TestInPlaceRecovery).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_takes_the_urls_of_an_old_one_by_and_by() {
    let dir = tempfile::tempdir().unwrap();
    let urls = member_urls(9).split_off(6);
    let open = |cluster: &'static str, number: usize| {
        let data_dir = dir.path().join(format!("{cluster}{number}"));
        let token = format!("--initial-cluster-token={cluster}");
        let config = founder(&data_dir, &urls, number, &[&token]);
        async { Node::open(config).await.unwrap() }
    };
    let (first, second, third) = tokio::join!(open("old", 0), open("old", 1), open("old", 2));
    let old = [first, second, third];
    for node in &old {
        node.ready().await.unwrap();
    }
    let mut new = Vec::new();
    for (number, node) in old.into_iter().enumerate() {
        node.stop().await;
        new.push(open("new", number).await);
    }
    for node in new {
        node.ready().await.unwrap();
        assert_eq!(node.published.members().len(), 3);
        node.stop().await;
    }
}

/// The leader promotes the learner once it has caught up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_becomes_a_voter_without_being_asked() {
    let dir = tempfile::tempdir().unwrap();
    let urls = member_urls(5);
    let start = |number: usize, cluster: &str, state: &str| {
        let url = &urls[3 + number];
        let args = [
            &format!("--name=m{number}"),
            &format!("--listen-peer-urls={url}"),
            &format!("--initial-advertise-peer-urls={url}"),
            &format!("--initial-cluster={cluster}"),
            &format!("--initial-cluster-state={state}"),
            "--listen-client-urls=http://127.0.0.1:0",
            "--advertise-client-urls=http://127.0.0.1:2379",
            "--feature-gates=AutoPromoteLearners=true",
        ];
        Node::start(config_of(&dir.path().join(number.to_string()), &args))
    };
    let cluster = format!("m0={},m1={}", urls[3], urls[4]);
    let first = start(0, &format!("m0={}", urls[3]), "new").await.unwrap();
    let learner = Member {
        id: 7,
        peer_ur_ls: vec![urls[4].clone()],
        is_learner: true,
        ..Member::default()
    };
    let change = MemberChange {
        kind: MemberChangeKind::AddLearner.into(),
        member: Some(learner),
        max_learners: 1,
    };
    let added = first.consensus.propose(Origin::Member, change).await;
    assert_eq!(added.unwrap().len(), 2);
    let second = start(1, &cluster, "existing").await.unwrap();
    while second
        .published
        .members()
        .iter()
        .any(|member| member.is_learner)
    {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    second.stop().await;
    first.stop().await;
}

/// With a separate HTTP port, etcd's gRPC port accepted revoked certificates (GHSA-3wh4-j44w-pg92).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoked_clients_are_kept_out_of_each_port() {
    let dir = tempfile::tempdir().unwrap();
    let http_url = member_urls(6)[5].replace("http:", "https:");
    let file = |name: &str| {
        let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/tls");
        data.join(name).display().to_string()
    };
    let args = [
        "--listen-client-urls=https://127.0.0.1:0",
        "--advertise-client-urls=https://127.0.0.1:2379",
        "--listen-peer-urls=http://127.0.0.1:0",
        &format!("--listen-client-http-urls={http_url}"),
        &format!("--cert-file={}", file("server.pem")),
        &format!("--key-file={}", file("server.pem")),
        "--client-cert-auth",
        &format!("--trusted-ca-file={}", file("ca.pem")),
        &format!("--client-crl-file={}", file("revoked.der")),
    ];
    let node = Node::start(config_of(&dir.path().join("data"), &args));
    let node = node.await.unwrap();
    let grpc_url = format!("https://{}", node.client_addrs()[0]);
    for (name, is_let_in) in [("version-1-rsa", false), ("version-1-p256", true)] {
        let key_pair = KeyPair {
            cert_file: file(&format!("{name}.pem")).into(),
            key_file: file(&format!("{name}.key")).into(),
        };
        let dialer = dialer(ClientTls::new(Some(key_pair), Trust::Anybody));
        for url in [&grpc_url, &http_url] {
            let dialed = dialer.dial(&url.parse().unwrap(), HeaderMap::new()).await;
            let (mut link, connection) = dialed.unwrap();
            tokio::spawn(connection);
            // Only an answer shows that the server has accepted the certificate.
            let answer = link.call(::http::Request::new(String::new())).await;
            assert_eq!(answer.is_ok(), is_let_in, "{name} at {url}: {answer:?}");
        }
    }
    node.stop().await;
}
