//! Starts a mixed cluster, either empty or from a snapshot that etcdutl has restored.

use std::path::Path;

use stele::proto::client::etcdserverpb::StatusRequest;

use crate::accounts;
use crate::support::child::Command;
use crate::support::cluster::Cluster;
use crate::support::cluster::agreement::printed;
use crate::support::process::{Program, Server, Settings};
use crate::support::requests::put_request;

/// Returns the cluster, and the minor version of its etcd members.
pub async fn start(programs: &[Program], is_restored: bool) -> (Cluster, u32) {
    // Skip fsync. Durability has its own tests.
    let settings = Settings::new(Program::Etcd).log_level("error");
    let flags = accounts::FLAGS.into_iter().chain(["--unsafe-no-fsync"]);
    let settings = flags.fold(settings, Settings::argument);
    let cluster = match is_restored {
        false => Cluster::start(programs, settings).await,
        true => {
            let mut origin = Cluster::start(&[Program::Etcd], settings.clone()).await;
            let root = origin.root(0).await;
            for key in ["a", "b", "a"] {
                root.must(put_request(&key.into(), &"old".into(), 0)).await;
            }
            origin.servers[0].stop().await;
            let database = origin.servers[0].data_dir().join("member/snap/db");
            let prepare = |_, server: &mut Server| restore(&database, server);
            Cluster::start_with(programs, settings, prepare).await
        }
    };
    let etcd = programs.iter().position(|it| *it == Program::Etcd);
    let client = cluster.servers[etcd.expect("a member runs etcd")].client();
    let version = client.must(StatusRequest {}).await.version;
    let minor = version.split('.').nth(1).and_then(|it| it.parse().ok());
    let minor = minor.expect("a version has three numbers");
    // The cluster version decides how stele applies an inverted range.
    cluster.wait_for_version(minor).await;
    (cluster, minor)
}

/// Fills a member's data directory. A member that runs stele imports it.
fn restore(database: &Path, server: &mut Server) {
    let etcdutl = Program::Etcd.path().with_file_name("etcdutl");
    let member = server.settings_mut().membership.clone();
    let member = member.expect("the member has a name");
    let output = Command::new(&etcdutl)
        .args(["snapshot", "restore", "--skip-hash-check"])
        .args(["--bump-revision=1000", "--mark-compacted"])
        .args(["--name", &member.name])
        .args(["--initial-cluster", &member.initial_cluster])
        .args(["--initial-advertise-peer-urls", &member.advertised_peer_url])
        .arg("--data-dir")
        .args([&server.data_dir(), database])
        .output();
    let output = output.unwrap_or_else(|error| panic!("{}: {error}", etcdutl.display()));
    assert!(output.status.success(), "{}", printed(&output));
}
