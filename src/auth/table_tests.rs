//! Tests of the table of users and roles: its rules, and that memory matches the stored rows.

use super::*;
use crate::auth::permission::Access;
use crate::proto::authpb::permission::Type;
use crate::storage::{Batch, MetaRowsAlone as Rows, Settings};

/// Writes the rows to a new engine and loads a table from it.
fn reopened(rows: &Rows) -> (tempfile::TempDir, Engine, Table) {
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::open(dir.path(), &Settings::default()).unwrap();
    rows.write(&engine);
    let table = Table::open(&engine).unwrap();
    (dir, engine, table)
}

fn user_add(name: &str) -> AuthUserAddRequest {
    AuthUserAddRequest {
        name: name.to_owned(),
        hashed_password: BASE64_STANDARD.encode("hash"),
        ..AuthUserAddRequest::default()
    }
}

fn permission(kind: Type, key: &'static str, range_end: &'static str) -> Permission {
    Permission {
        perm_type: kind.into(),
        key: Bytes::from_static(key.as_bytes()),
        range_end: Bytes::from_static(range_end.as_bytes()),
    }
}

fn may(table: &Table, user: &str, access: Access, key: &str) -> bool {
    let user = table.permissions().user(user).unwrap();
    user.permits(access, key.as_bytes(), b"")
}

#[test]
fn a_new_table_is_off_at_revision_1() {
    let (_dir, engine, table) = reopened(&Rows::default());
    assert_eq!(**table.permissions(), Permissions::default());
    assert_eq!(table.permissions().revision(), 1);
    assert!(!table.permissions().is_enabled());
    assert_eq!(user_names(&engine).unwrap(), Vec::<String>::new());
}

#[test]
fn root_can_neither_be_missing_nor_be_taken_away() {
    let (mut table, mut rows) = (Table::default(), Rows::default());
    assert_eq!(table.enable(&mut rows), Err(AuthError::RootUserNotFound));
    table.add_user(&mut rows, &user_add(ROOT)).unwrap();
    assert_eq!(table.enable(&mut rows), Err(AuthError::RootRoleNotFound));
    // The role need not be stored.
    table.grant_role(&mut rows, ROOT, ROOT).unwrap();
    let revision = table.permissions().revision();
    table.enable(&mut rows).unwrap();
    table.enable(&mut rows).unwrap();
    assert_eq!(table.permissions().revision(), revision);

    let refused = Err(AuthError::InvalidManagement);
    assert_eq!(table.delete_user(&mut rows, ROOT), refused);
    assert_eq!(table.delete_role(&mut rows, ROOT), refused);
    assert_eq!(table.revoke_role(&mut rows, ROOT, ROOT), refused);
    assert!(table.disable(&mut rows) && !table.disable(&mut rows));
    assert_eq!(table.permissions().revision(), revision + 1);
    table.revoke_role(&mut rows, ROOT, ROOT).unwrap();
    table.delete_user(&mut rows, ROOT).unwrap();
}

#[test]
fn a_permission_follows_its_role_and_its_range() {
    let (mut table, mut rows) = (Table::default(), Rows::default());
    table.add_user(&mut rows, &user_add("ann")).unwrap();
    table.add_role(&mut rows, "ops").unwrap();
    let grant = |table: &mut Table, rows: &mut Rows, kind, key, end| {
        table.grant_permission(rows, "ops", Some(&permission(kind, key, end)), false)
    };
    grant(&mut table, &mut rows, Type::Readwrite, "a", "c").unwrap();
    grant(&mut table, &mut rows, Type::Read, "a", "b").unwrap();
    table.grant_role(&mut rows, "ann", "ops").unwrap();
    assert!(may(&table, "ann", Access::Write, "b"));
    // The old access type is replaced even though another range starts at the same key.
    grant(&mut table, &mut rows, Type::Read, "a", "c").unwrap();
    assert!(!may(&table, "ann", Access::Write, "b") && may(&table, "ann", Access::Read, "b"));
    assert_eq!(table.roles["ops"].key_permission.len(), 2);

    let wrong = Err(AuthError::InvalidManagement);
    assert_eq!(grant(&mut table, &mut rows, Type::Read, "", "c"), wrong);
    assert_eq!(grant(&mut table, &mut rows, Type::Read, "c", "c"), wrong);
    assert_eq!(grant(&mut table, &mut rows, Type::Read, "c", "b"), wrong);
    let missing = Err(AuthError::PermissionNotGranted);
    assert_eq!(
        table.revoke_permission(&mut rows, "ops", b"a", b""),
        missing
    );
    table
        .revoke_permission(&mut rows, "ops", b"a", b"c")
        .unwrap();
    assert!(!may(&table, "ann", Access::Read, "b") && may(&table, "ann", Access::Read, "a"));

    table.delete_role(&mut rows, "ops").unwrap();
    assert!(!may(&table, "ann", Access::Read, "a"));
    assert_eq!(table.users["ann"].roles, Vec::<String>::new());
}

#[test]
fn reopens_as_it_was() {
    let (mut table, mut rows) = (Table::default(), Rows::default());
    for name in [ROOT, "bob", "Zoë/", "gone"] {
        table.add_user(&mut rows, &user_add(name)).unwrap();
    }
    table.add_role(&mut rows, "ops").unwrap();
    let granted = permission(Type::Write, "k", "\0");
    table
        .grant_permission(&mut rows, "ops", Some(&granted), false)
        .unwrap();
    for (name, role) in [(ROOT, ROOT), ("bob", "ops"), ("Zoë/", "ops")] {
        table.grant_role(&mut rows, name, role).unwrap();
    }
    table.delete_user(&mut rows, "gone").unwrap();
    table.enable(&mut rows).unwrap();

    let (_dir, engine, reopened) = reopened(&rows);
    assert_eq!(reopened.permissions(), table.permissions());
    assert_eq!(reopened.permissions().revision(), 11);
    assert_eq!(
        (&reopened.users, &reopened.roles),
        (&table.users, &table.roles)
    );
    assert_eq!(user_names(&engine).unwrap(), ["Zoë/", "bob", ROOT]);
    assert_eq!(role_names(&engine).unwrap(), ["ops"]);
    assert_eq!(user(&engine, "bob").unwrap().unwrap().roles, ["ops"]);
    assert_eq!(role(&engine, "gone").unwrap(), None);

    let mut copied = Rows::default();
    table.accounts().put(&mut copied);
    assert_eq!(copied.0, rows.0);
}

#[test]
fn refuses_rows_it_cannot_have_written() {
    for (key, value) in [
        (STATE_ROW.to_vec(), vec![2; 9]),
        (STATE_ROW.to_vec(), vec![1]),
        (row(USER_PREFIX, "ann"), vec![0xff]),
        ([ROLE_PREFIX, &[0xff]].concat(), Vec::new()),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &Settings::default()).unwrap();
        let mut batch = Batch::new();
        batch.put(Column::Meta, &key, &value);
        engine.write(batch).unwrap();
        assert!(Table::open(&engine).is_err(), "{key:?}");
    }
}
