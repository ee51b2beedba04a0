//! With `--initial-cluster-state auto`, a member without a usable log replaces its former self.

use std::fs;
use std::path::Path;

use stele::proto::client::etcdserverpb::{
    AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
};
use tokio::time::sleep;
use tonic::Code;

use super::files::{self, BLOB, CURRENT, SEGMENT};
use super::keys::IN_TABLES;
use super::member::{
    self, AUTO, DIR_REPLACED, OPPORTUNITY, check_keys, defaults, start_filled, wait_for_metric,
    wait_for_voters,
};
use crate::support::client::{PASSWORD, ROOT};
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server};
use crate::support::volume::run_script;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make repair` runs it"]
async fn a_wiped_member_returns_with_auth_and_peer_tls() {
    let settings = defaults().tls().argument(AUTO).argument("--bcrypt-cost=4");
    let mut cluster = start_filled(3, settings).await;
    let client = cluster.servers[0].client();
    let root = AuthUserAddRequest {
        name: ROOT.into(),
        password: PASSWORD.into(),
        ..AuthUserAddRequest::default()
    };
    client.call(root).await.unwrap();
    let (user, role) = (ROOT.into(), ROOT.into());
    client.must(AuthUserGrantRoleRequest { user, role }).await;
    client.call(AuthEnableRequest {}).await.unwrap();

    replace_first(&mut cluster, files::empty).await;
    let anonymous = client.insist(IN_TABLES.list_request()).await;
    assert_eq!(anonymous.unwrap_err().code(), Code::InvalidArgument);
}

/// The volume has the data of the member's former id, which the cluster has removed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make repair` runs it"]
async fn a_member_stays_below_its_late_volume_and_joins_again_after_a_restart() {
    let mut cluster = start_filled(3, defaults().argument(AUTO)).await;
    let data_dir = cluster.servers[0].data_dir();
    let volume = data_dir.with_file_name("volume");
    let set_aside = volume.join("member/snap/set-aside");
    let run = |command: &str| run_script(Path::new("/"), &format!("{command} {data_dir:?}"));
    replace_first(&mut cluster, |_| fs::rename(&data_dir, &volume).unwrap()).await;
    let ids = wait_for_voters(&mut cluster).await;

    run(&format!("mount --bind {volume:?}"));
    wait_for_metric(&cluster.servers[0], DIR_REPLACED, 1).await;
    sleep(2 * OPPORTUNITY).await;
    assert_eq!(wait_for_voters(&mut cluster).await, ids);
    assert!(!set_aside.exists());

    replace_first(&mut cluster, |_| {}).await;
    assert!(set_aside.exists());
    wait_for_metric(&cluster.servers[0], DIR_REPLACED, 0).await;
    cluster.servers[0].stop().await;
    run("umount --lazy");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make repair` runs it"]
async fn a_member_with_an_unusable_log_keeps_its_old_files() {
    let mut cluster = start_filled(3, defaults().argument(AUTO)).await;
    let mut old = Vec::new();
    for aside in ["set-aside", "set-aside-2"] {
        let truncate = |server: &Server| {
            let segment = &files::of_kind(server, SEGMENT).pop().unwrap();
            files::truncate(segment, 10_000).unwrap();
            old.push((format!("wal/{aside}"), fs::read(segment).unwrap()));
            let blob = &files::of_kind(server, BLOB)[0];
            old.push((format!("snap/{aside}"), fs::read(blob).unwrap()));
        };
        // The log of a replacement is too short for the truncation.
        IN_TABLES.write(&cluster.root(0).await).await;
        replace_first(&mut cluster, truncate).await;
        let server = &cluster.servers[0];
        wait_for_metric(server, r#"stele_repairs_total{kind="member"}"#, 1).await;
    }
    for (folder, content) in old {
        let kept = files::below(&cluster.servers[0].data_dir().join("member").join(&folder));
        assert!(
            kept.iter().any(|path| fs::read(path).unwrap() == content),
            "{folder}: {kept:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make repair` runs it"]
async fn a_removed_member_with_a_damaged_log_stays_out() {
    let mut cluster = start_filled(3, defaults().argument(AUTO)).await;
    wait_for_voters(&mut cluster).await;
    cluster.servers[0].stop().await;
    cluster.remove(0, 1).await;
    let root = cluster.root(1).await;
    let before = cluster.members(&root).await;

    let server = &mut cluster.servers[0];
    let segment = files::of_kind(server, SEGMENT).pop().unwrap();
    files::overwrite(&segment, 40, &[0xff; 8]).unwrap();
    let content = fs::read(&segment).unwrap();
    member::spawn(server).wait_for(server, "was removed").await;
    sleep(OPPORTUNITY).await;
    assert!(server.is_running(), "the member does not wait");
    assert_eq!(cluster.members(&root).await, before);
    assert!(
        fs::read(&segment).unwrap() == content,
        "the log has changed"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make repair` runs it"]
async fn a_deliberate_learner_is_not_promoted() {
    let mut cluster = start_filled(3, defaults().argument(AUTO)).await;
    let learner = cluster.reserve();
    cluster.join(learner, Program::Stele, 1).await;
    cluster.servers[learner].kill();
    cluster.servers[learner].spawn();
    cluster.wait_until_serving(learner).await;
    sleep(OPPORTUNITY).await;
    // The learner must not block the replacement of a voter, or be promoted along with it.
    replace_first(&mut cluster, files::empty).await;
    let listed = cluster.listed(learner, &cluster.root(1).await).await;
    assert!(listed.unwrap().is_learner);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make repair` runs it"]
async fn a_wiped_member_whose_list_is_outdated_joins_the_peers_that_call_it() {
    let mut cluster = start_filled(3, defaults().argument(AUTO)).await;
    let own = cluster.servers[0]
        .settings_mut()
        .membership
        .as_mut()
        .unwrap();
    own.initial_cluster = format!("{}={}", own.name, own.advertised_peer_url);
    replace_first(&mut cluster, files::empty).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make repair` runs it"]
async fn a_wiped_member_is_refused_with_new_and_then_rejoins_with_auto() {
    let mut cluster = start_filled(3, defaults().argument(AUTO)).await;
    wait_for_voters(&mut cluster).await;
    let server = &mut cluster.servers[0];
    server.stop().await;
    files::empty(server);

    server.settings_mut().arguments.retain(|flag| flag != AUTO);
    let refusal = ["has already been bootstrapped", "start it with auto"];
    member::spawn(server)
        .wait_for_refusal(server, &refusal)
        .await;
    for kind in [CURRENT, SEGMENT] {
        let created = files::of_kind(server, kind);
        assert!(created.is_empty(), "{created:?}");
    }

    server.settings_mut().arguments.push(AUTO.to_owned());
    server.spawn();
    wait_for_voters(&mut cluster).await;
    check_keys(&cluster).await;
}

/// Stops, damages and starts member 0. It must return with a new id.
async fn replace_first(cluster: &mut Cluster, damage: impl FnOnce(&Server)) {
    let before = wait_for_voters(cluster).await;
    let server = &mut cluster.servers[0];
    server.stop().await;
    damage(server);
    server.spawn();
    let after = wait_for_voters(cluster).await;
    assert_ne!(after[0], before[0]);
    assert_eq!(after[1..], before[1..]);
    check_keys(cluster).await;
    cluster.assert_agreement().await;
}
