//! Tests of watchers whose users lose their read permission, briefly or permanently.

use super::*;

fn owned(owner: &str, start_revision: i64) -> CreateRequest {
    CreateRequest {
        owner: Some(owner.into()),
        ..watch("a", start_revision)
    }
}

/// Changes the permissions so that only `user` may watch, and only the key `a`.
fn permit(hub: &Hub, user: &str) {
    hub.review(&|owner, key, range_end| {
        let is_permitted = owner == Some(user) && key == b"a" && range_end.is_empty();
        is_permitted.then_some(()).ok_or_else(|| "denied".into())
    });
}

#[test]
fn a_denied_watcher_gets_nothing_but_its_cancellation() {
    let (script, hub, handle, mut responses) = start(HubSettings::default());
    script.put(&hub, "a");
    handle.create(owned("alice", 0));
    handle.create(owned("bob", 0));
    handle.create(owned("bob", FIRST));
    responses.all();

    permit(&hub, "alice");
    script.put(&hub, "a");
    catch_up(&hub);
    handle.progress();
    hub.tick_suspended(1);
    responses.expect(&["0 events @3: 3/a/Put"]);
    // Another change of permissions does not extend the grace period.
    permit(&hub, "alice");
    hub.tick_suspended(1);
    responses.expect(&[r#"1 Denied("denied") @2"#, r#"2 Denied("denied") @1"#]);
    assert_eq!(hub.shared.state.lock().counts(), (1, 0, 1));
}

#[test]
fn a_watcher_whose_permission_returns_misses_nothing() {
    let (script, hub, handle, mut responses) = start(HubSettings::default());
    handle.create(owned("bob", 0));
    script.put(&hub, "a");
    responses.all();

    permit(&hub, "alice");
    script.put(&hub, "a");
    permit(&hub, "bob");
    catch_up(&hub);
    responses.expect(&["0 events @3: 3/a/Put"]);

    permit(&hub, "alice");
    permit(&hub, "bob");
    hub.tick_suspended(0);
    script.put(&hub, "a");
    handle.progress();
    responses.expect(&["0 events @4: 4/a/Put", "-1 Progress @4"]);
}

#[test]
fn a_watcher_is_suspended_while_its_history_is_read() {
    let script = Scripted::default();
    script.commit(&[("a", EventKind::Put)]);
    let hub = hub(&script, HubSettings::default());
    let (handle, mut responses) = hub.open_stream();
    handle.create(owned("bob", FIRST));
    let same_hub = Arc::clone(&hub);
    script.lock().interrupt = Some(Box::new(move || permit(&same_hub, "alice")));
    catch_up(&hub);
    responses.expect(&["0 Created @2"]);
    permit(&hub, "bob");
    catch_up(&hub);
    responses.expect(&["0 events @2: 2/a/Put"]);
}
