//! Rust programs that were written against the paths and signatures of earlier releases still
//! compile and work. All other tests use the paths of the layers.

use std::sync::Arc;

use stele::auth::table::{self, AuthTable};
use stele::auth::{Access, Check, Denied, no_leases};
use stele::machine::Contents;
use stele::mvcc::Store;
use stele::proto::authpb::Permission;
use stele::proto::etcdserverpb::AuthUserAddRequest;
use stele::storage::{Engine, Settings};

#[allow(unused_imports, reason = "the test is that these paths exist")]
mod paths {
    use stele::chores::{auto_compact, check_hash, expire_leases};
    use stele::consensus::transfer::{IncomingSnapshots, OutgoingSnapshots};
    use stele::consensus::transport::{Peer, PeerLink, Transport, wire};
    use stele::consensus::{Consensus, PeerTransport, Peers, members_of, replica, stepped};
    use stele::http::{Console, Gateway, Router, Url, dial, dns, listener, router, tls};
    use stele::lease::{lessor, table};
    use stele::machine::{Machine, command, members, txn, version};
    use stele::rpc::{status, validate};
    use stele::storage::{data_dir, keys};
    use stele::{bolt, cli, config, entries, h2, import, logging, metrics, node};
    use stele::{snapshot, space, traces, wal, watch};
}

#[test]
fn users_and_roles_have_names_of_text() {
    let dir = tempfile::tempdir().unwrap();
    let engine = Arc::new(Engine::open(dir.path(), &Settings::default()).unwrap());
    let (store, mut writer) = Store::open(engine.clone()).unwrap();
    let (mut auth, rows) = (AuthTable::default(), &mut writer);
    for name in ["ann", "root"] {
        let request = AuthUserAddRequest {
            name: name.into(),
            hashed_password: table::encode_hash("hash"),
            ..Default::default()
        };
        auth.add_user(rows, &request).unwrap();
    }
    let reads_a = Permission {
        key: "a".into(),
        ..Default::default()
    };
    auth.add_role(rows, "reader").unwrap();
    auth.grant_permission(rows, "reader", Some(&reads_a), false)
        .unwrap();
    auth.grant_role(rows, "ann", "reader").unwrap();
    auth.grant_role(rows, "root", "root").unwrap();
    auth.enable(rows).unwrap();
    writer.commit(7, 2).unwrap();

    let ann = table::user(&engine, "ann").unwrap().unwrap();
    assert_eq!(ann.roles, ["reader".to_owned()]);
    let contents = Contents::read(&store.changes().unwrap()).unwrap();
    assert_eq!((contents.applied, writer.applied()), ((7, 2), (7, 2)));
    assert_eq!(contents.accounts, auth.accounts());
    assert_eq!(contents.accounts.users[0], ann);

    let permissions = auth.permissions();
    assert_eq!(permissions.name("bob"), None);
    let name = permissions.name("ann");
    let check = Check {
        permissions,
        user: name.as_deref(),
        auth_revision: permissions.revision(),
        leases: no_leases(),
    };
    assert_eq!(check.keys(Access::Read, b"a", b""), Ok(()));
    let refusal = check.keys(Access::Write, b"a", b"");
    assert_eq!(refusal, Err(Denied::PermissionDenied));
}
