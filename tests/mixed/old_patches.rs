//! Sends each request that an early patch of etcd applies differently, to a cluster of that patch,
//! the newest patch of its line, and stele.
//!
//! stele must agree with the newest patch. The early one must differ exactly if it has the bug, and
//! stele must then have named the request in its warning.

use std::fs;
use std::time::Duration;

use stele::proto::client::authpb::permission::Type::{Read, Write};
use stele::proto::client::etcdserverpb::alarm_request::AlarmAction;
use stele::proto::client::etcdserverpb::request_op::Request as Op;
use stele::proto::client::etcdserverpb::{
    AlarmRequest, AlarmType, AuthRoleAddRequest, AuthStatusRequest, LeaseRevokeRequest,
    MemberUpdateRequest, PutRequest, RequestOp, StatusRequest, TxnRequest,
};

use crate::accounts::{add_user, enable_auth, permission_request};
use crate::in_place::start_as;
use crate::support::client::{Client, Rpc};
use crate::support::cluster::Cluster;
use crate::support::cluster::agreement::{printed, run_stele};
use crate::support::old_etcd::OldBug;
use crate::support::process::Program::{Etcd, PatchedEtcd, Stele};
use crate::support::process::etcd_minor_version;
use crate::support::requests::{delete_request, get_request, put_request, txn_request};
use crate::support::wait::Wait;
use crate::{hasty_settings, settings};

const OLD: usize = 0;
const PATCHED: usize = 1;
const STELE: usize = 2;

/// This user may write the key `own`, and read nothing.
const USER: &str = "ann";

/// The lease of a key that only root may write.
const LEASE: i64 = 7;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs two releases of etcd: make older-etcd"]
async fn a_nested_put_during_nospace() {
    let cluster = start().await;
    let root = cluster.root(OLD).await;
    let alarm = AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: 1,
        alarm: AlarmType::Nospace.into(),
    };
    root.must(alarm).await;

    send(&root, nested_put("own")).await;
    compare(&cluster, OldBug::NestedPutIsFree, "NOSPACE").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs two releases of etcd: make older-etcd"]
async fn a_nested_put_without_permission() {
    let cluster = start().await;
    send(&cluster.client(OLD, USER).await, nested_put("foreign")).await;
    let words = "authentication, a nested transaction";
    compare(&cluster, OldBug::NestedTxnIsUnchecked, words).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs two releases of etcd: make older-etcd"]
async fn a_put_with_prev_kv_or_a_lease_without_permission() {
    for (prev_kv, lease) in [(true, 0), (false, LEASE)] {
        let cluster = start().await;
        let put = PutRequest {
            prev_kv,
            ..put_request(&"own".into(), &"".into(), lease)
        };
        let user = cluster.client(OLD, USER).await;
        send(&user, txn_of(Op::RequestPut(put))).await;
        compare(&cluster, OldBug::PutOptionsAreUnchecked, "prev_kv or lease").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs two releases of etcd: make older-etcd"]
async fn a_revoke_with_an_outdated_token() {
    let cluster = start().await;
    let root = cluster.root(OLD).await;
    // Not a user: after that, every patch of etcd 3.5 may read a stale record of root from a buffer.
    root.must(AuthRoleAddRequest { name: "any".into() }).await;

    send(&root, LeaseRevokeRequest { id: LEASE }).await;
    compare(&cluster, OldBug::RevokeChecksAuthRevision, "root revokes").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs two releases of etcd: make older-etcd"]
async fn a_grant_of_an_empty_range() {
    let cluster = start().await;
    let root = cluster.root(OLD).await;
    send(&root, permission_request(USER, Read, "z", "a")).await;
    compare(&cluster, OldBug::EmptyRangeIsGranted, "empty range").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs two releases of etcd: make older-etcd"]
async fn a_simple_token_of_another_member() {
    let mut cluster = Cluster::start(&[Etcd, PatchedEtcd, Stele], settings()).await;
    enable_auth(&cluster.root(OLD).await).await;
    let has_bug = OldBug::of_chosen_etcd().contains(&OldBug::TokensDiffer);
    for issuer in [OLD, PATCHED, STELE] {
        let token = cluster.root(issuer).await.token;
        for number in [OLD, PATCHED, STELE] {
            let mut client = cluster.root(number).await;
            client.token.clone_from(&token);
            let is_refused = client.insist(get_request("any")).await.is_err();
            let is_other_kind = (issuer == OLD) != (number == OLD);
            assert_eq!(is_refused, has_bug && is_other_kind, "{issuer} to {number}");
        }
    }

    // stele's commands must still reach every member.
    cluster.assert_agreement().await;
    for command in ["check move", "status --cluster"] {
        let output = run_stele(command, &cluster.urls(), true).await;
        assert!(output.status.success(), "{output:?}");
        assert!(
            !printed(&output).contains("invalid auth token"),
            "{output:?}"
        );
    }
}

/// If the import took the learner for a voter, it would count a larger quorum than etcd does.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs two releases of etcd: make older-etcd"]
async fn a_learner_with_new_urls() {
    let mut cluster = Cluster::start(&[Etcd, PatchedEtcd, Stele], hasty_settings()).await;
    cluster.wait_for_version(etcd_minor_version()).await;
    let learner = cluster.reserve();
    cluster.add_learner(learner, OLD).await;
    let root = cluster.root(OLD).await;
    let id = cluster.id(learner, &root).await;
    cluster.servers[learner].change_peer_port();
    let peer_ur_ls = vec![cluster.servers[learner].peer_url()];
    root.must(MemberUpdateRequest { id, peer_ur_ls }).await;

    let has_bug = OldBug::of_chosen_etcd().contains(&OldBug::UpdateHidesLearner);
    assert_eq!(lists_learner(&cluster, OLD).await, !has_bug);
    assert!(lists_learner(&cluster, PATCHED).await);
    assert!(lists_learner(&cluster, STELE).await);

    // The import reads the members of a database only if that has a storage version.
    let wait = Wait::until("etcd has a storage version");
    let expected = format!("3.{}.0", etcd_minor_version());
    while expected != "3.5.0" && root.must(StatusRequest {}).await.storage_version != expected {
        wait.again(()).await;
    }
    cluster.servers[OLD].stop().await;
    start_as(&mut cluster.servers[OLD], Stele).await;
    assert!(lists_learner(&cluster, OLD).await);
}

/// Before 3.5.16, etcd's hash of such a store includes the deletion that stele has kept for watchers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs two releases of etcd: make older-etcd"]
async fn an_emptied_store_goes_back_without_stopping_stele() {
    let mut cluster = Cluster::start(&[Etcd, Stele], settings()).await;
    cluster.wait_for_version(etcd_minor_version()).await;
    let root = cluster.root(1).await;
    cluster.servers[0].stop().await;
    start_as(&mut cluster.servers[0], Stele).await;
    for key in ["a", "b"] {
        root.must(put_request(&key.into(), &"".into(), 0)).await;
        let deletion = root.must(delete_request(&key.into(), &"".into())).await;
        if key == "a" {
            root.compact(deletion.header.unwrap().revision).await;
        }
    }
    cluster.assert_agreement().await;
    cluster.servers[0].stop().await;
    start_as(&mut cluster.servers[0], Etcd).await;

    // A member compares the hashes every two seconds after its start, and stops at the second difference.
    cluster.restart(1, None).await;
    tokio::time::sleep(Duration::from_secs(8)).await;
    cluster.assert_running();
    root.must(put_request(&"c".into(), &"".into(), 0)).await;
    cluster.assert_agreement().await;
}

async fn lists_learner(cluster: &Cluster, number: usize) -> bool {
    let members = cluster.members(&cluster.root(number).await).await;
    members.iter().any(|member| member.is_learner)
}

/// The tokens are JWTs, because those keep the auth revision of their login.
async fn start() -> Cluster {
    let key = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/jwt/rsa.pub");
    let tokens = format!("--auth-token=jwt,priv-key={key},sign-method=HS512");
    let cluster = Cluster::start(&[Etcd, PatchedEtcd, Stele], settings().argument(&tokens)).await;

    let root = cluster.root(OLD).await;
    root.grant(LEASE, 3600).await;
    root.must(put_request(&"foreign".into(), &"".into(), LEASE))
        .await;
    add_user(&root, USER).await;
    root.must(permission_request(USER, Write, "own", "")).await;
    enable_auth(&root).await;
    cluster
}

fn txn_of(op: Op) -> TxnRequest {
    txn_request([RequestOp { request: Some(op) }])
}

fn nested_put(key: &'static str) -> TxnRequest {
    let put = put_request(&key.into(), &"".into(), 0);
    txn_of(Op::RequestTxn(txn_of(Op::RequestPut(put))))
}

/// The answer depends on the patch, so only the members' state is checked.
async fn send<R: Rpc>(client: &Client, request: R) {
    if let Err(status) = client.call(request).await {
        println!("{}: {}", R::PATH, status.message());
    }
}

async fn compare(cluster: &Cluster, bug: OldBug, words: &str) {
    let patched = revisions(cluster, PATCHED).await;
    assert_eq!(revisions(cluster, STELE).await, patched);

    let has_bug = OldBug::of_chosen_etcd().contains(&bug);
    let old = revisions(cluster, OLD).await;
    assert_eq!(old != patched, has_bug, "{old:?} beside {patched:?}");

    let log = fs::read_to_string(cluster.servers[STELE].log_path()).unwrap();
    let is_named = |line: &str| line.contains("patch release") && line.contains(words);
    assert!(!has_bug || log.lines().any(is_named), "{log}");
}

/// A member's revision and auth revision. Each request above raises one of them if it is applied.
async fn revisions(cluster: &Cluster, number: usize) -> (i64, u64) {
    let root = cluster.root(number).await;
    let read = root.must(get_request("own")).await;
    let auth = root.must(AuthStatusRequest {}).await;
    (read.header.unwrap().revision, auth.auth_revision)
}
