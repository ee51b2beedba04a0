//! Tests how etcd and stele members form a cluster, join it, change their URLs and leave it.

use std::path::Path;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair,
};
use stele::proto::client::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest, MemberAddRequest,
    MemberUpdateRequest, StatusRequest,
};

use crate::accounts::enable_auth;
use crate::forwarding::assert_leases_are_forwarded;
use crate::replacement::has_got_snapshot;
use crate::support::cluster::Cluster;
use crate::support::process::Program::{self, Etcd, Stele};
use crate::support::process::Settings;
use crate::support::requests::{get_request, put_request};
use crate::{hasty_settings, settings, with_short_log};

const SLOW_TO_CAMPAIGN: [&str; 2] = [
    "--election-timeout=20000",
    "--initial-election-tick-advance=false",
];

/// Only one member has a short election timeout, so it is the first leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn a_cluster_is_founded_by_both_kinds() {
    for programs in [
        [Etcd, Etcd, Stele],
        [Etcd, Stele, Stele],
        [Stele, Etcd, Etcd],
        [Stele, Stele, Etcd],
    ] {
        println!("{programs:?}");
        let mut cluster = Cluster::start_with(&programs, settings(), |number, server| {
            if number > 0 {
                let flags = SLOW_TO_CAMPAIGN.map(String::from);
                server.settings_mut().arguments.extend(flags);
            }
        })
        .await;
        let root = cluster.root(0).await;
        let first = root.must(StatusRequest {}).await.leader;
        assert_eq!(first, cluster.id(0, &root).await);
        for leader in cluster.voters() {
            cluster.lead(leader).await;
            assert_writes_are_read(&cluster).await;
        }
        cluster.assert_agreement().await;
    }
}

/// The test writes little, because etcd sends a joining member the whole log only if the log has
/// fewer than a hundred entries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn stele_replaces_a_member_by_replaying_the_log() {
    let mut cluster = Cluster::start(&[Etcd; 3], hasty_settings()).await;
    cluster.lead(0).await;
    enable_auth(&cluster.root(0).await).await;
    let root = cluster.root(0).await;
    for id in [1, 2] {
        root.must(LeaseGrantRequest { id, ttl: 600 }).await;
        let key = format!("leased/{id}").into();
        root.must(put_request(&key, &key, id)).await;
    }
    root.must(LeaseRevokeRequest { id: 1 }).await;
    let (revision, physical) = (3, true);
    root.must(CompactionRequest { revision, physical }).await;
    // The joining member reuses the URL of the member that is removed here. It will therefore
    // replay entries that add and remove another member with the same URL.
    cluster.remove(2, 1).await;
    cluster.servers[2].kill();
    cluster.join(2, Stele, 1).await;
    cluster.promote(2, 0).await;
    assert!(!has_got_snapshot(&cluster, 2).await);
    cluster.assert_agreement().await;
    cluster.lead(2).await;
    assert_writes_are_read(&cluster).await;
}

/// Covers streams, snapshots and forwarded requests, in both directions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn peers_use_tls_with_client_certificates() {
    let files = tempfile::tempdir().unwrap();
    let settings = with_peer_tls(with_short_log(hasty_settings()), files.path());
    let mut cluster = Cluster::start(&[Etcd, Stele], settings).await;
    fill_log(&cluster).await;
    for (leader, follower) in [(0, 1), (1, 0)] {
        cluster.lead(leader).await;
        assert_leases_are_forwarded(&cluster, follower).await;
        let (learner, program) = (cluster.reserve(), cluster.servers[follower].program());
        cluster.join(learner, program, follower).await;
        cluster.promote(learner, follower).await;
        assert!(has_got_snapshot(&cluster, learner).await);
        assert_writes_are_read(&cluster).await;
    }
    cluster.assert_agreement().await;
}

/// Raft messages do not prove that peers know the new URL, because they arrive on streams that the
/// moved member opens itself. The test therefore forwards requests to the moved member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn a_member_moves_to_another_peer_url() {
    let mut cluster = Cluster::start(&[Etcd, Stele, Stele], settings()).await;
    for (moved, through) in [(0, 1), (1, 0)] {
        cluster.lead(through).await;
        let root = cluster.root(through).await;
        let id = cluster.id(moved, &root).await;
        let server = &mut cluster.servers[moved];
        server.stop().await;
        server.change_peer_port();
        let peer_ur_ls = vec![server.peer_url()];
        root.must(MemberUpdateRequest { id, peer_ur_ls }).await;
        server.restart().await;
        cluster.lead(moved).await;
        assert_leases_are_forwarded(&cluster, through).await;
    }
    cluster.assert_agreement().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn stele_stops_when_etcd_removes_it() {
    remove(Stele, Etcd).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn etcd_stops_when_stele_removes_it() {
    remove(Etcd, Stele).await;
}

/// Removes one member while it runs, and one while it is down. The second member learns of its
/// removal only when it restarts and its peers refuse it.
async fn remove(removed: Program, staying: Program) {
    let programs = [staying, staying, removed, removed];
    let mut cluster = Cluster::start(&programs, hasty_settings()).await;
    cluster.lead(0).await;
    cluster.remove(3, 1).await;
    let status = cluster.servers[3].wait_for_exit().await;
    assert!(status.is_some(), "a removed member keeps running");
    cluster.servers[2].stop().await;
    cluster.remove(2, 1).await;
    cluster.servers[2].spawn();
    let status = cluster.servers[2].wait_for_exit().await;
    assert!(status.is_some(), "a removed member runs again");
    for number in [2, 3] {
        let log = std::fs::read_to_string(cluster.servers[number].log_path()).unwrap();
        assert!(log.contains("removed") && !log.contains("panic"), "{log}");
    }
    assert_writes_are_read(&cluster).await;
    cluster.assert_agreement().await;
}

/// etcd checks the limit on learners when it applies the entry, so stele must refuse that entry
/// too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn a_second_learner_is_refused_by_both_kinds() {
    let mut cluster = Cluster::start(&[Etcd, Stele], hasty_settings()).await;
    let (first, second) = (cluster.reserve(), cluster.reserve());
    cluster.join(first, Stele, 0).await;
    for through in cluster.voters() {
        let request = MemberAddRequest {
            peer_ur_ls: vec![cluster.servers[second].peer_url()],
            is_learner: true,
        };
        let refusal = cluster.root(through).await.insist(request).await;
        let text = "etcdserver: too many learner members in cluster";
        assert_eq!(refusal.unwrap_err().message(), text);
    }
    cluster.assert_agreement().await;
}

/// Writes through each voter, and reads the value back through every voter.
pub async fn assert_writes_are_read(cluster: &Cluster) {
    for writer in cluster.voters() {
        let value = rand::random::<u64>().to_string().into();
        let put = put_request(&"written".into(), &value, 0);
        cluster.root(writer).await.must(put).await;
        for reader in cluster.voters() {
            let root = cluster.root(reader).await;
            let read = root.must(get_request("written")).await;
            assert_eq!(read.kvs[0].value, value, "from {writer} to {reader}");
        }
    }
}

/// Writes more entries than the log keeps under [`with_short_log`].
pub async fn fill_log(cluster: &Cluster) {
    let root = cluster.root(0).await;
    for number in 0..250 {
        let key = format!("filler/{number}").into();
        root.must(put_request(&key, &key, 0)).await;
    }
}

/// Writes a CA and one certificate for all members to `dir`, and adds the flags that make peers use
/// TLS with client certificates.
fn with_peer_tls(mut settings: Settings, dir: &Path) -> Settings {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, "CA");
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    let key = KeyPair::generate().unwrap();
    let certificate = params.signed_by(&key, &authority).unwrap();
    for (flag, pem) in [
        ("peer-trusted-ca-file", authority.pem()),
        ("peer-cert-file", certificate.pem()),
        ("peer-key-file", key.serialize_pem()),
    ] {
        let path = dir.join(flag);
        std::fs::write(&path, pem).unwrap();
        settings = settings.argument(&format!("--{flag}={}", path.display()));
    }
    settings.argument("--peer-client-cert-auth").peer_tls()
}
