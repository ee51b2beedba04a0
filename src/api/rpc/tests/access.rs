//! Permissions and internal watches, at moments that a script cannot choose. Certificates name the
//! users.

use std::sync::mpsc::sync_channel;

use bytes::Bytes;
use futures_util::FutureExt as _;

use super::*;
use crate::api::rpc::access::Right;
use crate::net::ClientInfo;
use crate::proto::mvccpb::event::EventType;
use crate::state::watch::Body;

fn certified(user: &str) -> Caller {
    let connection = ClientInfo {
        common_name: Some(user.into()),
        ..ClientInfo::default()
    };
    Caller {
        connection: Some(Arc::new(connection)),
        ..Caller::default()
    }
}

/// A member with the users `root` and `ann`. Authentication is off, and `ann` has no role.
async fn with_users() -> Fixture {
    let fixture = Fixture::alone();
    let publish = command::Publish {
        member: Some(member(1, false)),
        version: Some(Version::OWN),
    };
    let published = fixture.consensus.propose(Origin::Member, publish);
    published.await.unwrap();

    let mut auth = AuthClient::new(fixture.services.clone());
    for name in ["root", "ann"] {
        let user = AuthUserAddRequest {
            name: name.to_owned(),
            password: "secret".to_owned(),
            ..AuthUserAddRequest::default()
        };
        auth.user_add(user).await.unwrap();
    }
    grant_root_role(&fixture, "root").await;
    fixture
}

async fn grant_root_role(fixture: &Fixture, user: &str) {
    let grant = AuthUserGrantRoleRequest {
        user: user.to_owned(),
        role: "root".to_owned(),
    };
    let mut auth = AuthClient::new(fixture.services.clone());
    auth.user_grant_role(grant).await.unwrap();
}

fn as_root<M>(message: M) -> Call<M> {
    let caller = certified("root");
    Call { caller, message }
}

async fn enable_auth(fixture: &Fixture) {
    let mut auth = AuthClient::new(fixture.services.clone());
    auth.auth_enable(AuthEnableRequest {}).await.unwrap();
}

fn put_request() -> server::PutRequest {
    server::PutRequest {
        key: "a".into(),
        ..Default::default()
    }
}

fn watch_request() -> server::WatchCreateRequest {
    server::WatchCreateRequest {
        key: "a".into(),
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_from_before_auth_was_enabled_goes_on_as_the_user_of_its_certificate() {
    let fixture = with_users().await;
    let api = &fixture.services.api;
    let watches = &api.watch.watches;
    let root = certified("root");
    let (handle, mut responses) = watches.hub.open_stream();
    let created = watches.create(&handle, &root, watch_request()).await;
    created.unwrap();
    assert_eq!(responses.recv().await.unwrap().body, Body::Created);

    enable_auth(&fixture).await;
    end_denied(&watches.hub, &api.authorizer.permissions());

    api.kv.put(as_root(put_request())).await.unwrap();
    let response = responses.recv().await.unwrap();
    assert!(matches!(response.body, Body::Events { .. }), "{response:?}");
}

/// The apply thread cannot suspend such a watcher, because it does not exist yet.
#[tokio::test(flavor = "multi_thread")]
async fn a_watch_gets_nothing_if_its_permission_ends_between_the_check_and_its_creation() {
    let fixture = with_users().await;
    grant_root_role(&fixture, "ann").await;
    enable_auth(&fixture).await;
    let api = &fixture.services.api;
    let watches = &api.watch.watches;

    // A review of another watcher holds the hub's lock until `release` is dropped.
    let range = (Bytes::from("other"), Bytes::new());
    let _other = watches.range(&certified("root"), range, 0).await;
    let (handle, mut responses) = watches.hub.open_stream();
    let (locked, has_locked) = sync_channel(1);
    let (release, released) = sync_channel::<()>(1);
    let hub = Arc::clone(&watches.hub);
    std::thread::spawn(move || {
        hub.review(&|_, _, _| {
            locked.send(()).unwrap();
            released.recv().unwrap_err();
            Ok(())
        });
    });
    has_locked.recv().unwrap();

    // A recognised caller refers to the published state, and has the permissions of that moment.
    let references = Arc::strong_count(&fixture.published);
    let own_watches = watches.clone();
    let runtime = Handle::current();
    let creating = std::thread::spawn(move || {
        let ann = certified("ann");
        runtime.block_on(own_watches.create(&handle, &ann, watch_request()))
    });
    while Arc::strong_count(&fixture.published) == references {
        std::thread::yield_now();
    }

    let revoke = server::AuthUserRevokeRoleRequest {
        name: "ann".to_owned(),
        role: "root".to_owned(),
    };
    api.auth.user_revoke_role(as_root(revoke)).await.unwrap();
    drop(release);
    creating.join().unwrap().unwrap();

    api.kv.put(as_root(put_request())).await.unwrap();
    watches.hub.tick_suspended(0);
    assert_eq!(responses.recv().await.unwrap().body, Body::Created);
    let response = responses.recv().await.unwrap();
    assert!(matches!(response.body, Body::Denied(_)), "{response:?}");
}

/// Clients do not resume Lock, Campaign or Observe, so the error must be final.
#[tokio::test(flavor = "multi_thread")]
async fn the_watch_of_a_lock_or_an_election_fails_without_permission() {
    let fixture = with_users().await;
    let api = &fixture.services.api;
    let watches = &api.watch.watches;
    let range = (Bytes::from("a"), Bytes::new());
    let anonymous = watches.range(&Caller::default(), range.clone(), 0).await;

    enable_auth(&fixture).await;
    end_denied(&watches.hub, &api.authorizer.permissions());
    let without_role = watches.range(&certified("ann"), range, 0).await;

    for watch in [anonymous, without_role] {
        let outcome = watch.find(EventType::Put).now_or_never();
        assert_refused(outcome.unwrap(), status::PERMISSION_DENIED);
    }
}

/// Its caller then reads the keys again.
#[tokio::test(flavor = "multi_thread")]
async fn the_watch_of_a_lock_or_an_election_ends_without_an_error_at_a_compaction() {
    let fixture = Fixture::alone();
    fixture.fill("a", 2, 0).await;
    let compaction = CompactionRequest {
        revision: 3,
        physical: false,
    };
    fixture.kv().compact(compaction).await.unwrap();

    let watches = &fixture.services.api.watch.watches;
    let range = (Bytes::from("a0"), Bytes::new());
    let watch = watches.range(&Caller::default(), range, 2).await;
    assert_eq!(watch.find(EventType::Put).await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_is_cut_off_admits_nobody_new_and_judges_no_token_of_a_write() {
    let fixture = with_users().await;
    enable_auth(&fixture).await;
    let api = &fixture.services.api;
    let absent_voter = server::MemberAddRequest {
        peer_ur_ls: member(2, false).peer_ur_ls,
        is_learner: false,
    };
    api.cluster.member_add(as_root(absent_voter)).await.unwrap();
    let consensus = &fixture.consensus;
    let cut_off = consensus.wait_for_serving_state(|state| state.redirects_clients);
    cut_off.await;

    for (user, refusal) in [
        ("ann", status::PERMISSION_DENIED),
        ("stranger", status::USER_NOT_FOUND),
    ] {
        let outcome = api.authorizer.require(Right::Root, &certified(user)).await;
        assert_eq!(outcome, Err(refusal), "{user}");
    }

    // Another member may have issued this token. The error makes the client try that member.
    let call = Call {
        caller: Caller::with_token("unknown.1"),
        message: put_request(),
    };
    let outcome = api.kv.put(call).await.map(drop);
    assert_refused(outcome, status::DEADLINE_EXCEEDED);
}
