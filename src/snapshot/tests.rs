//! Saves random stores to snapshot files, restores them, and compares the results.

use super::*;
use crate::auth::table::Accounts;
use crate::bolt::{self, tests::fuzz_cases};
use crate::lease::table::{LeaseTable, LeaseTime};
use crate::machine::Contents;
use crate::machine::members::{Identity, Start};
use crate::mvcc::{Change, EventsPage, EventsRequest, RangeResult, ReadError, Store, Writer};
use crate::proto::authpb::{Role, User};
use crate::proto::etcdserverpb::{Member, RangeRequest};
use crate::proto::mvccpb::KeyValue;
use crate::storage::{self, Column, Engine, Lookup as _, open_data_dir};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use prost::Message as _;
use std::fs;
use std::path::Path;
use std::sync::{Arc, LazyLock};

const MEMBER: Identity = Identity {
    cluster_id: 0xcafe,
    member_id: 0xbeef,
};

/// One command on a store.
#[derive(Debug, Clone)]
enum Step {
    /// Key, length of the value, lease.
    Put(u8, usize, i64),
    Delete(u8, u8),
    /// A transaction that deletes keys and puts them again.
    Replace(u8, u8),
    /// Compacts to this many revisions before the current one.
    Compact(i64),
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        20 => (0..20_u8, prop_oneof![9 => 0..300_usize, 1 => 3000..9000_usize], 0..4_i64)
            .prop_map(|(key, len, lease)| Step::Put(key, len, lease)),
        4 => (0..20_u8, 0..4_u8).prop_map(|(key, keys)| Step::Delete(key, key + keys)),
        2 => (0..20_u8, 0..4_u8).prop_map(|(key, keys)| Step::Replace(key, key + keys)),
        1 => (0..12_i64).prop_map(Step::Compact),
    ]
}

fn key(number: u8) -> Bytes {
    format!("key{number:03}").into()
}

struct Fixture {
    engine: Arc<Engine>,
    store: Store,
    writer: Writer,
    leases: LeaseTable,
}

impl Fixture {
    fn open(dir: &Path) -> Fixture {
        let settings = storage::Settings {
            block_cache_bytes: 2 << 20,
            memtable_bytes: 1 << 20,
            // Low enough that some values count as large.
            large_value_bytes: 40,
            ..storage::Settings::default()
        };
        let engine = Arc::new(Engine::open(dir, &settings).unwrap());
        let (store, writer) = Store::open(Arc::clone(&engine)).unwrap();
        let leases = LeaseTable::open(&*engine).unwrap();
        Fixture {
            engine,
            store,
            writer,
            leases,
        }
    }

    /// A new member that has run these steps.
    fn after(dir: &Path, steps: &[Step]) -> Fixture {
        let mut fixture = Fixture::open(dir);
        let member = Member {
            id: MEMBER.member_id,
            name: "m1".to_owned(),
            peer_ur_ls: vec!["http://localhost:2380".to_owned()],
            ..Member::default()
        };
        MEMBER
            .bootstrap(&fixture.engine, &[member], Start::NewCluster)
            .unwrap();
        for id in 1..4 {
            let rows = &mut fixture.writer;
            fixture.leases.grant(rows, id, 60 * id).unwrap();
        }
        accounts().put(&mut fixture.writer);
        fixture.commit();
        for (number, step) in steps.iter().enumerate() {
            fixture.step(number, step);
        }
        fixture
    }

    fn step(&mut self, number: usize, step: &Step) {
        match *step {
            Step::Put(name, len, lease) => {
                let value = number.to_string().repeat(len / 4 + 1);
                let old = self.lease_of(&key(name));
                let mut staged = self.writer.begin();
                staged.put(key(name), value.into(), lease).unwrap();
                staged.finish();
                let rows = &mut self.writer;
                self.leases.attach(rows, key(name), lease, old);
            }
            Step::Delete(from, to) => self.delete(from, to, false),
            Step::Replace(from, to) => self.delete(from, to, true),
            Step::Compact(back) => {
                // Refused when there is nothing to compact.
                let _ = self.writer.compact(self.store.revision() - back);
                self.commit();
                while self.writer.compaction_step(7).unwrap() {}
            }
        }
        self.commit();
    }

    fn delete(&mut self, from: u8, to: u8, puts_again: bool) {
        for name in from..=to {
            let old = self.lease_of(&key(name));
            self.leases.detach(&mut self.writer, &key(name), old);
        }
        let mut staged = self.writer.begin();
        staged
            .delete_range(&key(from), &key(to + 1), |_| ())
            .unwrap();
        if puts_again {
            staged.put(key(from), "again".into(), 0).unwrap();
        }
        staged.finish();
    }

    fn lease_of(&self, key: &Bytes) -> i64 {
        let request = RangeRequest {
            key: key.clone(),
            ..RangeRequest::default()
        };
        let found = self.store.range(&request).unwrap();
        let kv = found
            .kvs
            .first()
            .map(|kv| KeyValue::decode(kv.clone()).unwrap());
        kv.map_or(0, |kv| kv.lease)
    }

    fn commit(&mut self) {
        let (index, term) = self.writer.applied();
        self.writer.commit(index + 1, term.max(1)).unwrap();
    }

    /// Everything that a client can read, at every revision.
    fn view(&self) -> View {
        let (revision, compacted) = (self.store.revision(), self.store.compacted_revision());
        let all = |revision| RangeRequest {
            key: Bytes::from_static(b"\0"),
            range_end: Bytes::from_static(b"\0"),
            revision,
            ..RangeRequest::default()
        };
        let revisions = compacted.max(1)..=revision;
        let contents = Contents::read(&self.store.changes().unwrap()).unwrap();
        View {
            hashes: revisions
                .clone()
                .map(|revision| self.store.hash_kv(revision).unwrap().hash)
                .collect(),
            ranges: revisions
                .clone()
                .map(|revision| self.store.range(&all(revision)).unwrap())
                .collect(),
            events: self
                .store
                .events(&EventsRequest::all(
                    compacted.max(1),
                    usize::MAX,
                    usize::MAX,
                ))
                .unwrap(),
            compacted,
            leases: contents.leases,
            accounts: contents.accounts,
            attached: (1..4)
                .map(|id| crate::lease::table::attached_keys(&self.engine, id).unwrap())
                .collect(),
        }
    }

    /// The bytes of a snapshot stream, including the checksum.
    fn stream(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut remaining = None;
        let changes = self.store.changes().unwrap();
        let send = |piece: Piece| {
            let expected = remaining.map(|left: u64| left.saturating_sub(piece.bytes.len() as u64));
            assert!(expected.is_none_or(|expected| expected == piece.remaining_bytes));
            remaining = Some(piece.remaining_bytes);
            bytes.extend_from_slice(&piece.bytes);
            true
        };
        stream(&changes, || true, send).unwrap();
        assert_eq!(remaining, Some(0));
        bytes
    }
}

#[derive(Debug, PartialEq)]
struct View {
    hashes: Vec<u32>,
    ranges: Vec<RangeResult>,
    events: EventsPage,
    compacted: i64,
    leases: Vec<LeaseTime>,
    accounts: Accounts,
    attached: Vec<Vec<Bytes>>,
}

/// A user with a role, at an advanced auth revision.
fn accounts() -> Accounts {
    let role = Role {
        name: "reader".into(),
        ..Role::default()
    };
    let user = User {
        name: "alice".into(),
        password: "a hash".into(),
        roles: vec!["reader".to_owned()],
        ..User::default()
    };
    Accounts {
        is_enabled: true,
        revision: 7,
        users: vec![user],
        roles: vec![role],
    }
}

fn founding() -> Founding {
    Founding {
        identity: MEMBER,
        members: Vec::new(),
        raise_revision_by: 0,
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn stores_survive_three_rounds(steps in vec(any_step(), 0..80)) {
        let root = tempfile::tempdir().unwrap();
        let mut fixture = Fixture::after(&root.path().join("first"), &steps);
        for round in 0..3 {
            let view = fixture.view();
            let path = root.path().join(format!("{round}.db"));
            fs::write(&path, fixture.stream()).unwrap();
            let file = SnapshotFile::open(&path, true).unwrap();
            prop_assert_eq!(file.revision(), fixture.store.revision());
            prop_assert_eq!(file.status().unwrap().keys as i64, fixture.store.keys_total());
            let revisions = view.compacted.max(1)..;
            for (revision, &hash) in revisions.zip(&view.hashes) {
                prop_assert_eq!(hash_kv(&file, revision).unwrap().hash, hash);
            }

            let dir = root.path().join(round.to_string());
            let restored = restore(&file, &dir, &founding(), |_| ()).unwrap();
            prop_assert_eq!(restored.revision, fixture.store.revision());
            prop_assert_eq!(restored.keys as i64, fixture.store.keys_total());
            let data_dir = open_data_dir(&dir).unwrap();
            fixture = Fixture::open(&data_dir.state_dir());
            prop_assert_eq!(fixture.view(), view);
            prop_assert_eq!(Identity::load(&fixture.engine).unwrap(), Some(MEMBER));
        }
        // The restored store accepts further changes.
        for (number, step) in steps.iter().enumerate() {
            fixture.step(number, step);
        }
        fixture.view();
    }
}

/// A random, possibly inconsistent change: the revision increment, the tombstone flag, the key, the
/// key's age in revisions, its version and its lease.
type Invented = (i64, bool, u8, i64, i64, i64);

fn any_history() -> impl Strategy<Value = Vec<Invented>> {
    let change = (
        // Occasionally skip a revision.
        prop_oneof![16 => 0..2_i64, 1 => Just(2)],
        any::<bool>(),
        0..3_u8,
        0..6_i64,
        0..4_i64,
        0..2_i64,
    );
    vec(change, 1..30)
}

/// Writes a database that contains only these changes.
fn write_history(path: &Path, history: &[Invented]) {
    let mut writer = bolt::Writer::new(fs::File::create(path).unwrap()).unwrap();
    writer.bucket(schema::KEY).unwrap();
    let (mut main, mut next_sub) = (2, 0);
    for &(passed, is_tombstone, name, age, version, lease) in history {
        main += passed;
        let sub = if passed > 0 { 0 } else { next_sub };
        next_sub = sub + 1;
        let of_put = KeyValue {
            create_revision: main - age,
            mod_revision: main,
            version,
            // Version 0 gives an empty value, as in a tombstone.
            value: vec![name; 20 * version as usize].into(),
            lease,
            ..KeyValue::default()
        };
        let record = KeyValue {
            key: key(name),
            ..if is_tombstone {
                KeyValue::default()
            } else {
                of_put
            }
        };
        let change = Change {
            main,
            sub,
            is_tombstone,
            record: &[],
        };
        let record = record.encode_to_vec();
        writer.put(change.key().as_ref(), &record).unwrap();
    }
    writer.finish().unwrap();
}

proptest! {
    #![proptest_config(fuzz_cases(100))]

    /// A file with valid pages can still contain an inconsistent history.
    #[test]
    fn damaged_histories_are_refused_or_restored(history in any_history()) {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("it.db");
        write_history(&path, &history);
        let Ok(file) = SnapshotFile::open(&path, false) else {
            return Ok(());
        };
        let dir = root.path().join("restored");
        let restored = restore(&file, &dir, &founding(), |_| ());
        prop_assert_eq!(restored.is_ok(), dir.exists());
        if let Ok(restored) = restored {
            let data_dir = open_data_dir(&dir).unwrap();
            let fixture = Fixture::open(&data_dir.state_dir());
            prop_assert_eq!(fixture.store.revision(), restored.revision);
            fixture.view();
        }
    }

    /// Without a checksum, a damaged file that is still valid is restored. Any other is refused,
    /// and leaves no partial directory.
    #[test]
    fn damaged_files_are_refused_or_restored(
        changes in vec((any::<prop::sample::Index>(), 0..800_usize, any::<u8>()), 1..6),
    ) {
        static WHOLE: LazyLock<Vec<u8>> = LazyLock::new(|| {
            let root = tempfile::tempdir().unwrap();
            let mut bytes = saved(root.path());
            bytes.truncate(bytes.len() - CHECKSUM_LEN);
            bytes
        });
        let mut bytes = WHOLE.clone();
        for (page, at, byte) in changes {
            // Damage the start of a page, where its structure is.
            bytes[page.index(WHOLE.len() / 4096) * 4096 + at] = byte;
        }
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("it.db");
        fs::write(&path, &bytes).unwrap();
        if let Ok(file) = SnapshotFile::open(&path, false) {
            let dir = root.path().join("restored");
            let restored = restore(&file, &dir, &founding(), |_| ());
            prop_assert_eq!(restored.is_ok(), dir.exists());
        }
    }
}

/// A compaction to revision 0 removes nothing, but clients can see it, so it must be saved.
#[test]
fn a_compaction_of_nothing_survives() {
    let root = tempfile::tempdir().unwrap();
    let steps = [Step::Put(0, 0, 0), Step::Put(0, 0, 0), Step::Compact(3)];
    let fixture = Fixture::after(&root.path().join("first"), &steps);
    let path = root.path().join("saved.db");
    fs::write(&path, fixture.stream()).unwrap();
    let file = SnapshotFile::open(&path, true).unwrap();
    assert_eq!(fixture.store.compacted_revision(), 0);
    assert_eq!(file.compacted_revision, 0);
}

/// A snapshot of several pages.
fn saved(root: &Path) -> Vec<u8> {
    let steps: Vec<Step> = (0..200)
        .map(|n| match n {
            100 => Step::Compact(30),
            _ => Step::Put((n % 50) as u8, 200, i64::from(n % 4)),
        })
        .collect();
    Fixture::after(&root.join("saved"), &steps).stream()
}

#[test]
fn cut_files_leave_nothing_behind() {
    let root = tempfile::tempdir().unwrap();
    let bytes = saved(root.path());
    let path = root.path().join("cut.db");
    for len in (0..bytes.len() - CHECKSUM_LEN).step_by(4096) {
        for extra in [0, CHECKSUM_LEN] {
            fs::write(&path, &bytes[..len + extra]).unwrap();
            assert!(SnapshotFile::open(&path, true).is_err(), "{len}");
            assert!(SnapshotFile::open(&path, false).is_err(), "{len}");
        }
    }
}

/// The checksum detects every flipped bit. Without it, invalid files are refused without a panic.
#[test]
fn flipped_bits_are_found() {
    let root = tempfile::tempdir().unwrap();
    let bytes = saved(root.path());
    let path = root.path().join("flipped.db");
    let database_len = bytes.len() - CHECKSUM_LEN;
    for at in (0..database_len).step_by(997) {
        let mut flipped = bytes.clone();
        flipped[at] ^= 1 << (at % 8);
        fs::write(&path, &flipped).unwrap();
        let error = SnapshotFile::open(&path, true)
            .err()
            .expect("a changed file");
        assert!(matches!(error, FileError::Checksum { .. }), "{error}");
        fs::write(&path, &flipped[..database_len]).unwrap();
        if let Ok(file) = SnapshotFile::open(&path, false) {
            let dir = root.path().join("restored");
            // If the bit was in a value, the restore succeeds with the changed value.
            let restored = restore(&file, &dir, &founding(), |_| ());
            assert_eq!(restored.is_ok(), dir.exists());
            let _ = fs::remove_dir_all(&dir);
        }
    }
}

/// Large values are stored separately. Compaction must also remove those that were overwritten
/// before the snapshot.
#[test]
fn values_replaced_before_a_restore_are_removed() {
    let root = tempfile::tempdir().unwrap();
    let steps = [Step::Put(0, 9000, 0), Step::Put(0, 9000, 0)];
    let path = root.path().join("it.db");
    let saved = Fixture::after(&root.path().join("saved"), &steps).stream();
    fs::write(&path, saved).unwrap();
    let file = SnapshotFile::open(&path, true).unwrap();
    let founding = Founding {
        raise_revision_by: 1000,
        ..founding()
    };
    let dir = root.path().join("restored");
    restore(&file, &dir, &founding, |_| ()).unwrap();
    let data_dir = open_data_dir(&dir).unwrap();
    let mut fixture = Fixture::open(&data_dir.state_dir());
    fixture.step(2, &Step::Put(1, 0, 0));
    fixture.step(3, &Step::Compact(0));
    let values = fixture.engine.scan_prefix(Column::Values, b"").unwrap();
    assert_eq!(values.len(), 1);
}

/// A running etcd could change the file while we read it.
#[test]
fn a_database_in_use_is_refused() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("db");
    fs::write(&path, saved(root.path())).unwrap();
    let of_etcd = fs::File::open(&path).unwrap();
    of_etcd.lock().unwrap();
    let refused = SnapshotFile::open(&path, true).err();
    assert!(matches!(refused, Some(FileError::InUse)));
    drop(of_etcd);
    assert!(SnapshotFile::open(&path, true).is_ok());
}

#[test]
fn a_raised_revision_gives_up_the_history() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("it.db");
    fs::write(&path, saved(root.path())).unwrap();
    let file = SnapshotFile::open(&path, true).unwrap();
    let founding = Founding {
        raise_revision_by: 1000,
        ..founding()
    };
    let dir = root.path().join("restored");
    let revision = restore(&file, &dir, &founding, |_| ()).unwrap().revision;
    assert_eq!(revision, file.revision() + 1000);
    let data_dir = open_data_dir(&dir).unwrap();
    let mut fixture = Fixture::open(&data_dir.state_dir());
    assert_eq!(fixture.store.revision(), revision);
    assert_eq!(fixture.store.compacted_revision(), revision);
    assert_eq!(fixture.store.keys_total(), 50);
    let early = fixture
        .store
        .events(&EventsRequest::all(revision - 1, 10, 1000));
    assert_eq!(early, Err(ReadError::Compacted));
    // The raised revision itself has no events.
    let events = fixture
        .store
        .events(&EventsRequest::all(revision, 10, 1000))
        .unwrap();
    assert_eq!(events.next_revision, revision + 1);
    assert!(events.revisions.iter().all(|each| each.events.is_empty()));

    fixture.step(0, &Step::Put(7, 1, 0));
    assert_eq!(fixture.store.revision(), revision + 1);
    let events = fixture
        .store
        .events(&EventsRequest::all(revision, 10, 1000))
        .unwrap();
    assert_eq!(events.next_revision, revision + 2);
    // A store with a raised revision can be saved again.
    fs::write(&path, fixture.stream()).unwrap();
    let again = SnapshotFile::open(&path, true).unwrap();
    assert_eq!(again.revision(), revision + 1);
}

#[test]
fn other_files_and_full_directories_are_refused() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("file");
    let problem = |needs_checksum| {
        let opened = SnapshotFile::open(&path, needs_checksum);
        opened.err().expect("no snapshot").to_string()
    };
    assert!(problem(false).contains("No such file"));
    fs::write(&path, [b'x'; 8192]).unwrap();
    assert_eq!(
        problem(true),
        "snapshot missing hash but --skip-hash-check=false"
    );
    assert!(problem(false).contains("not a bbolt database"));
    let mut writer = bolt::Writer::new(fs::File::create(&path).unwrap()).unwrap();
    writer.bucket(b"pages").unwrap();
    writer.finish().unwrap();
    assert!(problem(false).contains("not etcd's"));

    fs::write(&path, saved(root.path())).unwrap();
    let file = SnapshotFile::open(&path, true).unwrap();
    let error = restore(&file, root.path(), &founding(), |_| ()).unwrap_err();
    assert!(error.to_string().contains("not empty"), "{error}");
}
