//! Tests log entries that stele could apply differently from etcd, or that could crash either one.
//!
//! Each test has one member of each kind, provokes such an entry through the client API, and then
//! compares the two members.

use bytes::Bytes;
use prost::Message;
use stele::proto::client::authpb::permission::Type::{Read, Readwrite};
use stele::proto::client::etcdserverpb::downgrade_request::DowngradeAction;
use stele::proto::client::etcdserverpb::request_op::Request as Op;
use stele::proto::client::etcdserverpb::{
    AlarmRequest, AlarmType, AuthRoleGetRequest, AuthRoleListRequest, AuthStatusRequest,
    AuthUserGetRequest, AuthUserListRequest, DowngradeRequest, LeaseGrantRequest,
    LeaseTimeToLiveRequest, PutRequest, PutResponse, RangeRequest, RequestOp, StatusRequest,
    TxnRequest,
};
use tonic::Code;

use crate::accounts::{add_user, assert_tokens_are_shared, enable_auth, permission_request};
use crate::membership::assert_writes_are_read;
use crate::settings;
use crate::support::client::{Client, Rpc};
use crate::support::cluster::Cluster;
use crate::support::operation::Change;
use crate::support::process::Program::{Etcd, Stele};
use crate::support::requests::{get_request, op, put_request, txn_request};
use crate::support::wait::Wait;

const ETCD: usize = 0;
const STELE: usize = 1;

/// Starts the two members. Only etcd gets `flags`.
async fn pair(flags: &[&str]) -> Cluster {
    let cluster = Cluster::start_with(&[Etcd, Stele], settings(), |number, server| {
        if number == ETCD {
            let flags = flags.iter().map(ToString::to_string);
            server.settings_mut().arguments.extend(flags);
        }
    });
    cluster.await
}

/// When etcd applies a put that exceeds its quota, it proposes the alarm without a user.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn an_alarm_of_etcd_applies_with_auth_on() {
    let mut cluster = pair(&["--quota-backend-bytes=500000"]).await;
    enable_auth(&cluster.root(ETCD).await).await;
    let root = cluster.root(STELE).await;
    let put = put_request(&"large".into(), &vec![0; 100_000].into(), 0);
    let wait = Wait::until("stele refuses puts");
    let refusal = loop {
        match root.insist(put.clone()).await {
            Ok(reply) => wait.again(reply).await,
            Err(status) => break status,
        }
    };
    assert_eq!(refusal.code(), Code::ResourceExhausted, "{refusal}");
    let alarms = root.must(AlarmRequest::default()).await.alarms;
    let alarms: Vec<_> = alarms.iter().map(|it| (it.member_id, it.alarm())).collect();
    assert_eq!(
        alarms,
        [(cluster.id(ETCD, &root).await, AlarmType::Nospace)]
    );
    cluster.assert_agreement().await;
}

/// etcd proposes automatic compactions without a user.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn a_compaction_of_etcd_applies_with_auth_on() {
    let mut cluster = pair(&["--auto-compaction-retention=1s"]).await;
    cluster.lead(ETCD).await;
    enable_auth(&cluster.root(ETCD).await).await;
    assert_writes_are_read(&cluster).await;
    let root = cluster.root(STELE).await;
    let old = RangeRequest {
        revision: 2,
        ..get_request("any")
    };
    let wait = Wait::until("stele has compacted");
    let refusal = loop {
        match root.insist(old.clone()).await {
            Ok(reply) => wait.again(reply).await,
            Err(status) => break status,
        }
    };
    assert!(refusal.message().ends_with("compacted"), "{refusal}");
    cluster.assert_agreement().await;
}

/// etcd proposes a short TTL unchanged, and raises it to the minimum when it applies the grant
/// (LEA-3).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn a_ttl_of_one_second_is_raised_by_both() {
    let mut cluster = pair(&[]).await;
    for leader in [ETCD, STELE] {
        cluster.lead(leader).await;
        for through in [ETCD, STELE] {
            let root = cluster.root(through).await;
            let wait = Wait::until("a lease is seen before it expires");
            let granted_ttl = loop {
                let lease = root.must(LeaseGrantRequest { id: 0, ttl: 1 }).await;
                assert_eq!(lease.ttl, 2, "granted by member {through}");
                let (id, keys) = (lease.id, false);
                match root.must(LeaseTimeToLiveRequest { id, keys }).await {
                    reply if reply.ttl < 0 => wait.again(reply).await,
                    reply => break reply.granted_ttl,
                }
            };
            assert_eq!(granted_ttl, 2, "through {through}, in leader {leader}");
        }
        cluster.assert_agreement().await;
    }
}

/// Granting a range again should replace its permission. If two ranges of a role start at the same
/// key, etcd does so only for the first range. The second range gets the new permission but also
/// keeps the old one, which in this test still allows puts (AUT-19).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn a_range_that_is_granted_again_gives_the_same_rights() {
    let mut cluster = pair(&[]).await;
    enable_auth(&cluster.root(ETCD).await).await;
    for (through, name) in [(ETCD, "ann"), (STELE, "ben")] {
        let root = cluster.root(through).await;
        add_user(&root, name).await;
        for (kind, end) in [(Readwrite, "c"), (Readwrite, "b"), (Read, "c"), (Read, "b")] {
            root.must(permission_request(name, kind, "a", end)).await;
        }
        for number in [ETCD, STELE] {
            let user = cluster.client(number, name).await;
            let role = user.must(AuthRoleGetRequest { role: name.into() }).await;
            assert_eq!(role.perm.len(), 3, "member {number}: {role:?}");
            user.must(put_request(&"a".into(), &name.into(), 0)).await;
            let refusal = user.insist(put_request(&"b".into(), &name.into(), 0)).await;
            assert_eq!(refusal.unwrap_err().code(), Code::PermissionDenied);
        }
    }
    cluster.assert_agreement().await;
}

/// etcd sends logins and all reads of users and roles through the log, even those that it refuses.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn reads_of_users_and_roles_change_nothing() {
    let mut cluster = pair(&[]).await;
    let client = cluster.root(ETCD).await;
    add_user(&client, "ann").await;
    enable_auth(&client).await;
    assert_tokens_are_shared(&cluster).await;
    for user in ["root", "ann"] {
        let etcd = read_accounts(&cluster.client(ETCD, user).await).await;
        let stele = read_accounts(&cluster.client(STELE, user).await).await;
        assert_eq!(stele, etcd, "as {user}");
    }
    assert_writes_are_read(&cluster).await;
    cluster.assert_agreement().await;
}

/// The answers to each kind of read, without their headers.
async fn read_accounts(client: &Client) -> Vec<Result<String, String>> {
    let mut answers = Vec::new();
    let status = client.insist(AuthStatusRequest {}).await;
    answers.push(status.map(|it| format!("{} {}", it.enabled, it.auth_revision)));
    let users = client.insist(AuthUserListRequest {}).await;
    answers.push(users.map(|it| format!("{:?}", it.users)));
    let roles = client.insist(AuthRoleListRequest {}).await;
    answers.push(roles.map(|it| format!("{:?}", it.roles)));
    for name in ["root", "ann", "nobody"] {
        let user = client.insist(AuthUserGetRequest { name: name.into() });
        answers.push(user.await.map(|it| format!("{:?}", it.roles)));
        let role = client.insist(AuthRoleGetRequest { role: name.into() });
        answers.push(role.await.map(|it| format!("{:?}", it.perm)));
    }
    let text = |status: tonic::Status| format!("{:?}: {}", status.code(), status.message());
    answers.into_iter().map(|it| it.map_err(text)).collect()
}

/// A txn whose response is not decoded, because it may be nested too deeply for prost.
#[derive(Clone, Message)]
struct DeepTxn {
    #[prost(message, repeated, tag = "2")]
    success: Vec<RequestOp>,
}

impl Rpc for DeepTxn {
    type Response = ();
    const PATH: &'static str = TxnRequest::PATH;
}

/// etcd accepts txns that are nested too deeply for stele's API. stele must still apply them when
/// they arrive through the log (TXN-28).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn a_deeply_nested_txn_from_etcd_is_applied() {
    let mut cluster = pair(&[]).await;
    for (leader, depth) in [(ETCD, 100), (STELE, 100), (STELE, 127)] {
        cluster.lead(leader).await;
        let value = format!("{depth} deep under {leader}");
        let mut inner = op(&Change::put("deep", value.clone(), 0));
        for _ in 1..depth {
            let request = Some(Op::RequestTxn(txn_request([inner])));
            inner = RequestOp { request };
        }
        let success = vec![inner];
        cluster.root(ETCD).await.must(DeepTxn { success }).await;
        let stele = cluster.root(STELE).await;
        assert_eq!(stele.must(get_request("deep")).await.kvs[0].value, value);
    }
    cluster.assert_agreement().await;
}

/// A put whose `lease` is not a number, and which has a field that no release knows.
#[derive(Clone, Message)]
struct OddPut {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
    #[prost(string, tag = "3")]
    lease: String,
    #[prost(fixed64, tag = "100")]
    unknown: u64,
}

impl Rpc for OddPut {
    type Response = PutResponse;
    const PATH: &'static str = PutRequest::PATH;
}

/// If a field has the wrong wire type, etcd 3.7 treats it as unknown and copies it into the log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn a_field_with_a_wrong_wire_type_is_ignored() {
    let mut cluster = pair(&[]).await;
    for (through, other) in [(ETCD, STELE), (STELE, ETCD)] {
        let put = OddPut {
            key: "odd".into(),
            value: format!("through {through}").into(),
            lease: "not a number".into(),
            unknown: 1,
        };
        cluster.root(through).await.must(put.clone()).await;
        let read = cluster.root(other).await.must(get_request("odd")).await;
        assert_eq!((&read.kvs[0].value, read.kvs[0].lease), (&put.value, 0));
    }
    cluster.assert_agreement().await;
}

/// etcd can crash when it applies a txn that deletes a key and then puts it with `ignore_value` or
/// `ignore_lease`. stele must keep such a txn out of the log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn a_put_that_keeps_a_deleted_value_is_refused() {
    let mut cluster = pair(&[]).await;
    let root = cluster.root(STELE).await;
    root.must(put_request(&"a".into(), &"1".into(), 0)).await;
    for leader in [ETCD, STELE] {
        cluster.lead(leader).await;
        for (ignore_value, ignore_lease) in [(true, false), (false, true)] {
            let put = PutRequest {
                key: "a".into(),
                ignore_value,
                ignore_lease,
                ..PutRequest::default()
            };
            let request = Some(Op::RequestPut(put));
            let txn = txn_request([op(&Change::delete("a", "\0")), RequestOp { request }]);
            let refusal = root.insist(txn).await.unwrap_err();
            assert_eq!(refusal.code(), Code::InvalidArgument, "{refusal}");
        }
    }
    let read = cluster.root(ETCD).await.must(get_request("a")).await;
    assert_eq!(read.kvs[0].version, 1);
    cluster.assert_agreement().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn a_downgrade_is_enabled_by_etcd_and_cancelled_by_stele() {
    downgrade(ETCD, STELE).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn a_downgrade_is_enabled_by_stele_and_cancelled_by_etcd() {
    downgrade(STELE, ETCD).await;
}

async fn downgrade(enabler: usize, canceller: usize) {
    let mut cluster = pair(&[]).await;
    cluster.lead(canceller).await;
    let request = |action: DowngradeAction| DowngradeRequest {
        action: action.into(),
        version: "3.6".to_owned(),
    };
    // A new cluster may report version 3.0 at first, so wait until the downgrade is possible.
    let etcd = cluster.root(ETCD).await;
    let wait = Wait::until("the cluster version is 3.7");
    while let Err(status) = etcd.call(request(DowngradeAction::Validate)).await {
        wait.again(status).await;
    }
    for (through, action, expected) in [
        (enabler, DowngradeAction::Enable, (true, "3.6.0")),
        (canceller, DowngradeAction::Cancel, (false, "")),
    ] {
        cluster.root(through).await.must(request(action)).await;
        assert_writes_are_read(&cluster).await;
        for number in [ETCD, STELE] {
            let status = cluster.root(number).await.must(StatusRequest {}).await;
            let info = status.downgrade_info.unwrap_or_default();
            let shown = (info.enabled, info.target_version.as_str());
            assert_eq!(shown, expected, "member {number} after {action:?}");
        }
        cluster.assert_agreement().await;
    }
}
