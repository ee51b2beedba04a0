//! Tests the permissions that the machine checks when it applies a command. The check before the
//! proposal is not enough, because an earlier entry may have taken a permission away.

use super::{Fixture, change, member, publish, put, quota};
use crate::proto::etcdserverpb::alarm_request::AlarmAction;
use crate::proto::etcdserverpb::{
    AlarmRequest, AlarmType, AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest,
    AuthUserAddRequest, AuthUserGrantRoleRequest, CompactionRequest, LeaseGrantRequest,
};
use crate::proto::space::QuotaRemoveRequest;
use crate::state::auth::Denied;
use crate::state::machine::CommandError;
use crate::state::machine::command::{
    AuthChange, AuthChangeKind, Body, Command, Downgrade, Header, LeaseCheckpoints, LeaseExpiry,
    Login, MemberChangeKind, Version,
};

fn auth_change(change: AuthChangeKind) -> AuthChange {
    AuthChange {
        change: Some(change),
    }
}

/// Has the users root and guest. The guest has no role.
fn with_users() -> Fixture {
    let mut fixture = super::pair();
    for name in ["root", "guest"] {
        let user = AuthUserAddRequest {
            name: name.to_owned(),
            ..AuthUserAddRequest::default()
        };
        let addition = auth_change(AuthChangeKind::UserAdd(user));
        fixture.run(addition).unwrap();
    }

    let grant = AuthUserGrantRoleRequest {
        user: "root".to_owned(),
        role: "root".to_owned(),
    };
    let grant = auth_change(AuthChangeKind::UserGrantRole(grant));
    fixture.run(grant).unwrap();
    fixture
}

fn with_auth() -> Fixture {
    let mut fixture = with_users();
    let enable = auth_change(AuthChangeKind::Enable(AuthEnableRequest {}));
    fixture.run(enable).unwrap();
    fixture
}

/// Applies a command of this user, or of an anonymous client. Returns why it was denied.
fn denial(fixture: &mut Fixture, user: Option<&str>, body: Body) -> Option<Denied> {
    let header = user.map(|name| Header {
        username: name.to_owned(),
        auth_revision: fixture.machine.auth.permissions().revision(),
        ..Header::default()
    });
    let command = Command {
        header,
        body: Some(body),
    };

    let index = fixture.machine.last_applied().index + 1;
    let outcome = fixture.machine.apply(index, 1, &command).unwrap();
    fixture.machine.commit().unwrap();
    match outcome {
        Err(CommandError::Denied(denied)) => Some(denied),
        _ => None,
    }
}

fn alarm(action: AlarmAction) -> Body {
    let request = AlarmRequest {
        action: action as i32,
        member_id: 1,
        alarm: AlarmType::Nospace as i32,
    };
    request.into()
}

#[test]
fn only_root_administers_the_cluster() {
    let role = AuthRoleAddRequest {
        name: "role".to_owned(),
    };
    let commands = [
        alarm(AlarmAction::Activate),
        alarm(AlarmAction::Deactivate),
        CompactionRequest::default().into(),
        change(MemberChangeKind::Remove, member(2, "")).into(),
        auth_change(AuthChangeKind::RoleAdd(role)).into(),
        Downgrade::default().into(),
        Version::OWN.into(),
        quota("a", 1, 0).into(),
        QuotaRemoveRequest::default().into(),
        auth_change(AuthChangeKind::Disable(AuthDisableRequest {})).into(),
    ];

    let mut fixture = with_auth();
    for body in commands {
        let of_anybody = denial(&mut fixture, None, body.clone());
        assert_eq!(of_anybody, Some(Denied::UserEmpty), "{body:?}");

        let of_guest = denial(&mut fixture, Some("guest"), body.clone());
        assert_eq!(of_guest, Some(Denied::PermissionDenied), "{body:?}");

        let of_root = denial(&mut fixture, Some("root"), body.clone());
        assert_eq!(of_root, None, "{body:?}");
    }
}

#[test]
fn any_user_grants_leases_and_lists_alarms_but_nobody_else() {
    let grant = LeaseGrantRequest { id: 7, ttl: 60 };

    let mut fixture = with_auth();
    for body in [grant.into(), alarm(AlarmAction::Get)] {
        let of_anybody = denial(&mut fixture, None, body.clone());
        assert_eq!(of_anybody, Some(Denied::UserEmpty), "{body:?}");

        let of_guest = denial(&mut fixture, Some("guest"), body.clone());
        assert_eq!(of_guest, None, "{body:?}");
    }
}

#[test]
fn not_even_root_may_propose_the_commands_of_a_member() {
    let commands = [
        publish(2, None).into(),
        LeaseExpiry { id: 7, term: 1 }.into(),
        LeaseCheckpoints::default().into(),
        Login::default().into(),
    ];

    let mut fixture = with_auth();
    for body in commands {
        let of_root = denial(&mut fixture, Some("root"), Body::clone(&body));
        assert_eq!(of_root, Some(Denied::PermissionDenied), "{body:?}");
    }
    assert_eq!(
        denial(&mut fixture, Some("root"), put("k", "").into()),
        None
    );
}

/// Auth may be disabled while the password is checked. The token would be valid once auth is back.
#[test]
fn a_login_gives_no_token_while_auth_is_disabled() {
    let login = Login {
        user: "root".to_owned(),
        secret: "secret".to_owned(),
        auth_revision: 0,
    };

    let mut fixture = with_users();
    assert_eq!(fixture.stage(login), Err(CommandError::AuthNotEnabled));
    assert!(fixture.machine.commit().unwrap().tokens.is_empty());
}
