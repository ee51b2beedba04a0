//! Tests of the table of users and roles: its rules, and that memory matches the stored rows.

use super::*;
use crate::proto::authpb::permission::Type;
use crate::state::auth::permission::Access;
use crate::state::storage::MemoryRows;

fn add_user(table: &mut AuthTable, rows: &mut MemoryRows, name: &[u8]) {
    let request = AuthUserAddRequest {
        hashed_password: encode_hash("hash"),
        ..AuthUserAddRequest::default()
    };
    table.add_user(rows, name, &request).unwrap();
}

/// Grants a permission to the role `ops`.
fn grant(
    table: &mut AuthTable,
    rows: &mut MemoryRows,
    kind: Type,
    key: &'static str,
    range_end: &'static str,
) -> Result<(), AuthError> {
    let permission = Permission {
        perm_type: kind.into(),
        key: key.into(),
        range_end: range_end.into(),
    };
    table.grant_permission(rows, b"ops", Some(&permission), GrantRule::ReplaceAny)
}

fn may(table: &AuthTable, user: &str, access: Access, key: &str) -> bool {
    let user = table.permissions().user(user).unwrap();
    user.permits(access, key.as_bytes(), b"")
}

#[test]
fn a_new_table_is_off_at_revision_1() {
    let engine = MemoryRows::default().to_engine();
    let table = AuthTable::open(&*engine).unwrap();
    assert_eq!(**table.permissions(), Permissions::default());
    assert_eq!(table.permissions().revision(), 1);
    assert!(!table.permissions().is_enabled());
    assert_eq!(user_names(&engine).unwrap(), Vec::<String>::new());
}

#[test]
fn enabled_auth_requires_the_root_user_and_role() {
    let (mut table, mut rows) = (AuthTable::default(), MemoryRows::default());
    assert_eq!(table.enable(&mut rows), Err(AuthError::RootUserNotFound));
    add_user(&mut table, &mut rows, ROOT_NAME);
    assert_eq!(table.enable(&mut rows), Err(AuthError::RootRoleNotFound));
    // The root role can be granted without being created first.
    table.grant_role(&mut rows, ROOT_NAME, ROOT_NAME).unwrap();
    let revision = table.permissions().revision();
    table.enable(&mut rows).unwrap();
    table.enable(&mut rows).unwrap();
    assert_eq!(table.permissions().revision(), revision);

    let refused = Err(AuthError::InvalidManagement);
    assert_eq!(table.delete_user(&mut rows, ROOT_NAME), refused);
    assert_eq!(table.delete_role(&mut rows, ROOT_NAME), refused);
    assert_eq!(table.revoke_role(&mut rows, ROOT_NAME, ROOT_NAME), refused);
    assert!(table.disable(&mut rows) && !table.disable(&mut rows));
    assert_eq!(table.permissions().revision(), revision + 1);
    table.revoke_role(&mut rows, ROOT_NAME, ROOT_NAME).unwrap();
    table.delete_user(&mut rows, ROOT_NAME).unwrap();
}

#[test]
fn a_permission_follows_its_role_and_its_range() {
    let (mut table, mut rows) = (AuthTable::default(), MemoryRows::default());
    add_user(&mut table, &mut rows, b"ann");
    table.add_role(&mut rows, b"ops").unwrap();
    grant(&mut table, &mut rows, Type::Readwrite, "a", "c").unwrap();
    grant(&mut table, &mut rows, Type::Read, "a", "b").unwrap();
    table.grant_role(&mut rows, b"ann", b"ops").unwrap();
    assert!(may(&table, "ann", Access::Write, "b"));
    // Granting `a..c` again replaces its access type, even though `a..b` starts at the same key.
    grant(&mut table, &mut rows, Type::Read, "a", "c").unwrap();
    assert!(!may(&table, "ann", Access::Write, "b") && may(&table, "ann", Access::Read, "b"));
    assert_eq!(table.roles[&b"ops"[..]].key_permission.len(), 2);

    let wrong = Err(AuthError::InvalidManagement);
    assert_eq!(grant(&mut table, &mut rows, Type::Read, "", "c"), wrong);
    assert_eq!(grant(&mut table, &mut rows, Type::Read, "c", "c"), wrong);
    assert_eq!(grant(&mut table, &mut rows, Type::Read, "c", "b"), wrong);
    let mut revoke = |range_end| table.revoke_permission(&mut rows, b"ops", b"a", range_end);
    assert_eq!(revoke(b""), Err(AuthError::PermissionNotGranted));
    revoke(b"c").unwrap();
    assert!(!may(&table, "ann", Access::Read, "b") && may(&table, "ann", Access::Read, "a"));

    table.delete_role(&mut rows, b"ops").unwrap();
    assert!(!may(&table, "ann", Access::Read, "a"));
    assert_eq!(table.users[&b"ann"[..]].roles, Vec::<Bytes>::new());
}

#[test]
fn reopens_as_it_was() {
    let (mut table, mut rows) = (AuthTable::default(), MemoryRows::default());
    for name in [ROOT_NAME, b"bob", b"Zo\xeb/", b"gone"] {
        add_user(&mut table, &mut rows, name);
    }
    table.add_role(&mut rows, b"ops").unwrap();
    grant(&mut table, &mut rows, Type::Write, "k", "\0").unwrap();
    for (name, role) in [
        (ROOT_NAME, ROOT_NAME),
        (b"bob", b"ops"),
        (b"Zo\xeb/", b"ops"),
    ] {
        table.grant_role(&mut rows, name, role).unwrap();
    }
    table.delete_user(&mut rows, b"gone").unwrap();
    table.enable(&mut rows).unwrap();

    let engine = rows.to_engine();
    let reopened = AuthTable::open(&*engine).unwrap();
    assert_eq!(reopened.permissions(), table.permissions());
    assert_eq!(reopened.permissions().revision(), 11);
    assert_eq!(reopened.users, table.users);
    assert_eq!(reopened.roles, table.roles);
    assert_eq!(user_names(&engine).unwrap(), ["Zo\u{fffd}/", "bob", ROOT]);
    assert_eq!(role_names(&engine).unwrap(), ["ops"]);
    assert_eq!(user(&engine, "bob").unwrap().unwrap().roles, ["ops"]);
    assert_eq!(role(&engine, "gone").unwrap(), None);

    let mut copied = MemoryRows::default();
    table.accounts().put(&mut copied);
    assert_eq!(copied.0, rows.0);
}

/// The results are those of Go's `base64.StdEncoding`.
#[test]
fn a_hash_is_decoded_as_in_go() {
    for text in ["YQ==", "YQ==\n", "\rY\nQ=\r\n=", "YR=="] {
        assert_eq!(decode_hash(text).unwrap(), "a", "{text:?}");
    }
    for text in [
        "YQ", "YQ=", "YQ===", "YQ==YQ==", "YQ ==", "Y===", "====", "-_==", "é",
    ] {
        assert_eq!(decode_hash(text), Err(AuthError::BadHash), "{text:?}");
    }
}

#[test]
fn malformed_rows_are_refused() {
    for (key, value) in [
        (STATE_ROW.to_vec(), vec![2; 9]),
        (STATE_ROW.to_vec(), vec![1]),
        (row(USER_PREFIX, b"ann"), vec![0xff]),
    ] {
        let engine = MemoryRows([(key.clone(), value)].into()).to_engine();
        assert!(AuthTable::open(&*engine).is_err(), "{key:?}");
    }
}
