//! Saves random stores to snapshot files, restores them, and compares the results.

use std::collections::BTreeMap;
use std::fs;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use prost::Message as _;
use tempfile::{NamedTempFile, TempDir};

use super::*;
use crate::formats::bolt::tests::{encode, fuzz_cases};
use crate::proto::authpb::Role;
use crate::proto::etcdserverpb::{Member, RangeRequest};
use crate::proto::mvccpb::KeyValue;
use crate::state::auth::table::{Accounts, StoredUser};
use crate::state::lease::table::{Checkpoint, LeaseTable, LeaseTime};
use crate::state::machine::Contents;
use crate::state::machine::members::{Identity, Start};
use crate::state::mvcc::{
    ChangeKey, EventsPage, EventsRequest, RangeResult, ReadError, Store, Writer,
};
use crate::state::storage::{self, Column, Engine, Lookup as _, open_data_dir};
use crate::test_settings::{share_of, stride};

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
    root: TempDir,
}

impl Fixture {
    /// Opens the data directory `data` in `root`.
    fn open(root: TempDir) -> Fixture {
        let dir = &open_data_dir(&root.path().join("data"))
            .unwrap()
            .state_dir();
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
            root,
        }
    }

    fn close(self) -> TempDir {
        self.root
    }

    /// Restores a snapshot, opens the result, and checks the reported revision and key count.
    fn restore(bytes: &[u8], raise_revision_by: i64) -> Option<Fixture> {
        let (root, restored) = try_restore(bytes, raise_revision_by)?;
        let fixture = Fixture::open(root);
        assert_eq!(restored.revision, fixture.store.revision());
        assert_eq!(restored.keys as i64, fixture.store.keys_total());
        Some(fixture)
    }

    /// Creates a new store and runs `steps` on it.
    fn after(steps: &[Step]) -> Fixture {
        let mut fixture = Fixture::open(TempDir::new().unwrap());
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
                // This fails if there is nothing to compact.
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
        let found = self.store.range(&request).unwrap().kvs.pop();
        found.map_or(0, |kv| KeyValue::decode(kv).unwrap().lease)
    }

    fn events_from(&self, revision: i64) -> Result<EventsPage, ReadError> {
        let request = EventsRequest::all(revision, usize::MAX, usize::MAX);
        self.store.events(&request)
    }

    fn commit(&mut self) {
        let crate::state::log_id::LogId { index, term } = self.writer.last_applied();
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
        let hash = |revision| self.store.hash_kv(revision).unwrap().hash;
        let range = |revision| self.store.range(&all(revision)).unwrap();
        let first = compacted.max(1);
        let contents = Contents::read(&self.store.changes().unwrap()).unwrap();
        View {
            hashes: (first..=revision).map(hash).collect(),
            ranges: (first..=revision).map(range).collect(),
            events: self.events_from(first).unwrap(),
            compacted,
            leases: contents.leases,
            accounts: contents.accounts,
            attached: (1..4)
                .map(|id| crate::state::lease::table::attached_keys(&self.engine, id).unwrap())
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

/// One user with one role, and an auth revision above the initial one.
fn accounts() -> Accounts {
    let role = Role {
        name: "reader".into(),
        ..Role::default()
    };
    let user = StoredUser {
        name: "alice".into(),
        password: "a hash".into(),
        roles: vec!["reader".into()],
        ..StoredUser::default()
    };
    Accounts {
        is_enabled: true,
        revision: 7,
        users: vec![user],
        roles: vec![role],
    }
}

fn founding(raise_revision_by: i64) -> Founding {
    Founding {
        identity: MEMBER,
        members: Vec::new(),
        raise_revision_by,
    }
}

fn open(bytes: &[u8], needs_checksum: bool) -> Result<SnapshotFile, FileError> {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, bytes).unwrap();
    SnapshotFile::open(file.path(), needs_checksum)
}

/// Restores a file that may be damaged. If it is refused, checks that no directory is left.
fn try_restore(bytes: &[u8], raise_revision_by: i64) -> Option<(TempDir, Restored)> {
    let (file, root) = (open(bytes, false).ok()?, TempDir::new().unwrap());
    let dir = root.path().join("data");
    let restored = restore(&file, &dir, &founding(raise_revision_by), |_| ()).ok();
    assert_eq!(restored.is_some(), dir.exists());
    assert_eq!(
        restored?.revision == file.revision(),
        raise_revision_by == 0
    );
    Some((root, restored?))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(share_of(24)))]

    #[test]
    fn a_restore_in_place_equals_one_from_a_file(steps in vec(any_step(), 0..80)) {
        let mut old = Fixture::after(&steps);
        let in_term = |term| Checkpoint { remaining_seconds: 30, term, sequence: 1 };
        old.leases.checkpoint(&mut old.writer, 1, in_term(9));
        old.commit();
        let bytes = old.stream();
        let bump = open(&bytes, true).unwrap().bump_to(old.store.revision() + 1000);
        let mut expected = Fixture::restore(&bytes, bump).unwrap();

        restore_in_place(&old.engine, &founding(1000)).unwrap();
        let mut found = Fixture::open(old.close());
        assert!(found.stream() == expected.stream());
        assert_eq!(found.store.usage(b""), expected.store.usage(b""));
        assert!(found.leases.checkpoint(&mut found.writer, 1, in_term(2)));
        found.commit();
        for (number, step) in steps.iter().enumerate() {
            found.step(number, step);
            expected.step(number, step);
        }
        assert_eq!(found.view(), expected.view());
    }

    #[test]
    fn stores_survive_three_rounds(steps in vec(any_step(), 0..80), bumps in 0..3_usize) {
        let mut fixture = Fixture::after(&steps);
        for _ in 0..bumps {
            fixture = Fixture::restore(&fixture.stream(), 1000).unwrap();
            for (number, step) in steps.iter().enumerate().take(20) {
                fixture.step(number, step);
            }
        }
        for _ in 0..3 {
            let (view, bytes) = (fixture.view(), fixture.stream());
            let file = open(&bytes, true).unwrap();
            prop_assert_eq!(file.revision(), fixture.store.revision());
            let keys = fixture.store.keys_total() + i64::from(bumps > 0);
            prop_assert_eq!(file.status().unwrap().keys as i64, keys);
            let revisions = view.compacted.max(1)..;
            for (revision, &hash) in revisions.zip(&view.hashes) {
                prop_assert_eq!(hash_kv(&file, revision).unwrap().hash, hash);
            }
            fixture = Fixture::restore(&bytes, 0).unwrap();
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

/// A database that contains only these changes.
fn encode_history(history: &[Invented]) -> Vec<u8> {
    let mut rows = BTreeMap::new();
    let (mut main, mut next_sub) = (2, 0);
    for &(passed, is_tombstone, name, age, version, lease) in history {
        main += passed;
        let sub = if passed > 0 { 0 } else { next_sub };
        next_sub = sub + 1;
        let mut record = KeyValue {
            key: key(name),
            ..KeyValue::default()
        };
        if !is_tombstone {
            (record.create_revision, record.mod_revision) = (main - age, main);
            (record.version, record.lease) = (version, lease);
            // Version 0 gives an empty value, as in a tombstone.
            record.value = vec![name; 20 * version as usize].into();
        }
        let key = ChangeKey::new(main, sub, is_tombstone);
        rows.insert(key.as_ref().to_vec(), record.encode_to_vec());
    }
    encode(&[(schema::KEY.to_vec(), rows)].into())
}

proptest! {
    #![proptest_config(fuzz_cases(100))]

    /// A file with valid pages can still contain an inconsistent history.
    #[test]
    fn damaged_histories_are_refused_or_restored(history in any_history()) {
        if let Some(fixture) = Fixture::restore(&encode_history(&history), 0) {
            fixture.view();
        }
    }

    /// Without a checksum, damage that leaves the file valid goes unnoticed, and the file is
    /// restored. An invalid file is refused, and no partial directory is left.
    #[test]
    fn damaged_files_are_refused_or_restored(
        changes in vec((any::<prop::sample::Index>(), 0..800_usize, any::<u8>()), 1..6),
    ) {
        let mut bytes = SAVED[..SAVED.len() - CHECKSUM_LEN].to_vec();
        for (page, at, byte) in changes {
            // Damage the start of a page, where its structure is.
            bytes[page.index(SAVED.len() / 4096) * 4096 + at] = byte;
        }
        try_restore(&bytes, 0);
    }
}

/// A compaction to revision 0 removes nothing, but clients can tell that it happened, so a snapshot
/// must record it.
#[test]
fn a_compaction_of_nothing_survives() {
    let fixture = Fixture::after(&[Step::Put(0, 0, 0), Step::Put(0, 0, 0), Step::Compact(3)]);
    let file = open(&fixture.stream(), true).unwrap();
    assert_eq!(fixture.store.compacted_revision(), 0);
    assert_eq!(file.compacted_revision(), 0);
}

/// A snapshot of several pages.
static SAVED: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let steps = (0..200).map(|n| match n {
        100 => Step::Compact(30),
        _ => Step::Put((n % 50) as u8, 200, i64::from(n % 4)),
    });
    Fixture::after(&Vec::from_iter(steps)).stream()
});

#[test]
fn truncated_files_are_refused() {
    for len in (0..SAVED.len() - CHECKSUM_LEN).step_by(4096) {
        for bytes in [&SAVED[..len], &SAVED[..len + CHECKSUM_LEN]] {
            assert!(open(bytes, true).is_err(), "{len}");
            assert!(open(bytes, false).is_err(), "{len}");
        }
    }
}

/// The checksum detects every flipped bit. Without a checksum, invalid files are refused without a
/// panic.
#[test]
fn flipped_bits_are_found() {
    let database_len = SAVED.len() - CHECKSUM_LEN;
    for at in (0..database_len).step_by(997 * stride()) {
        let mut flipped = SAVED.clone();
        flipped[at] ^= 1 << (at % 8);
        let error = open(&flipped, true).err().unwrap();
        assert!(matches!(error, FileError::Checksum { .. }), "{error}");
        // Restore without the checksum. If the bit was in a value, this succeeds with the changed
        // value.
        try_restore(&flipped[..database_len], 0);
    }
}

/// Large values are stored separately. After a restore, compaction must also remove the large
/// values that were overwritten before the snapshot was taken.
#[test]
fn values_replaced_before_a_restore_are_removed() {
    let saved = Fixture::after(&[Step::Put(0, 9000, 0), Step::Put(0, 9000, 0)]).stream();
    let mut fixture = Fixture::restore(&saved, 1000).unwrap();
    fixture.step(2, &Step::Put(1, 0, 0));
    fixture.step(3, &Step::Compact(0));
    let values = fixture.engine.scan_prefix(Column::Values, b"").unwrap();
    assert_eq!(values.len(), 1);
}

/// A nested transaction can do that (TXN-23).
#[test]
fn a_key_that_one_revision_has_put_twice_is_restored_with_its_history() {
    let mut fixture = Fixture::after(&[Step::Put(0, 10, 0)]);
    let mut staged = fixture.writer.begin();
    for value in ["first", "second"] {
        staged.put(key(0), value.into(), 0).unwrap();
    }
    staged.finish();
    fixture.commit();

    let restored = Fixture::restore(&fixture.stream(), 0).unwrap();
    assert_eq!(restored.view(), fixture.view());
}

/// A running etcd could change the file while we read it.
#[test]
fn a_database_in_use_is_refused() {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, &*SAVED).unwrap();
    file.as_file().lock().unwrap();
    let refused = SnapshotFile::open(file.path(), true).err();
    assert!(matches!(refused, Some(FileError::InUse)));
    file.as_file().unlock().unwrap();
    let _opened = SnapshotFile::open(file.path(), true).unwrap();
    assert!(file.as_file().try_lock().is_err(), "etcd is locked out");
}

#[test]
fn raising_the_revision_compacts_the_history() {
    let mut fixture = Fixture::restore(&SAVED, 1000).unwrap();
    let revision = fixture.store.revision();
    assert_eq!(fixture.store.compacted_revision(), revision);
    assert_eq!(fixture.store.keys_total(), 50);
    assert_eq!(fixture.events_from(revision - 1), Err(ReadError::Compacted));
    // The raised revision itself has no events.
    let events = fixture.events_from(revision).unwrap();
    assert_eq!(events.next_revision, revision + 1);
    assert!(events.revisions.iter().all(|each| each.events.is_empty()));

    fixture.step(0, &Step::Put(7, 1, 0));
    assert_eq!(fixture.store.revision(), revision + 1);
    let events = fixture.events_from(revision).unwrap();
    assert_eq!(events.next_revision, revision + 2);
    // A store with a raised revision can be saved again.
    let again = open(&fixture.stream(), true).unwrap();
    assert_eq!(again.revision(), revision + 1);
}

/// A database with a put of one key at revision 2, and the empty rows that etcdutl writes.
fn bumped_database(bumps: &[i64]) -> Vec<u8> {
    let put = KeyValue {
        key: key(0),
        create_revision: 2,
        mod_revision: 2,
        version: 1,
        ..KeyValue::default()
    };
    let at = |main| ChangeKey::new(main, 0, false).as_ref().to_vec();
    let mut rows = BTreeMap::from([(at(2), put.encode_to_vec())]);
    rows.extend(bumps.iter().map(|&main| (at(main), Vec::new())));
    let compacted = |&main| (schema::COMPACT_SCHEDULED.to_vec(), at(main));
    let meta = bumps.iter().map(compacted).collect();
    encode(&[(schema::KEY.to_vec(), rows), (schema::META.to_vec(), meta)].into())
}

#[test]
fn the_last_bump_row_stays_in_the_hash() {
    let of_file = |bytes: &[u8]| hash_kv(&open(bytes, false).unwrap(), 0).unwrap().hash;
    let of_store = |fixture: &Fixture| fixture.store.hash_kv(0).unwrap().hash;
    let expected = of_file(&bumped_database(&[2002]));
    assert_ne!(expected, of_file(&bumped_database(&[])));
    for (bumps, raise_revision_by) in [
        (&[2002][..], 0),
        (&[1002, 2002], 0),
        (&[], 2000),
        (&[1002], 1000),
    ] {
        let mut fixture = Fixture::restore(&bumped_database(bumps), raise_revision_by).unwrap();
        assert_eq!(fixture.store.revision(), 2002);
        assert_eq!(of_store(&fixture), expected, "{bumps:?}");
        let changes = fixture.store.changes().unwrap().without_bump_row();
        let of_keys = changes.hash_kv(0).unwrap().hash;
        assert_eq!(of_keys, of_file(&bumped_database(&[])));

        // The row outlives all keys and compactions, and reaches etcd in a raft snapshot.
        for step in [Step::Delete(0, 0), Step::Put(1, 0, 0), Step::Delete(1, 1)] {
            fixture.step(0, &step);
        }
        fixture.step(0, &Step::Compact(0));
        let row_alone = [schema::KEY, ChangeKey::new(2002, 0, false).as_ref()].concat();
        assert_eq!(of_store(&fixture), crc32c::crc32c(&row_alone));
        let snapshot = PeerSnapshot::of(fixture.store.changes().unwrap()).unwrap();
        let database = snapshot.save(|_| Vec::new(), || true).unwrap();
        assert_eq!(of_file(&database), of_store(&fixture));
    }
}

/// etcdutl adds the amount to the revision of the last row, which is 0 in an empty store.
#[test]
fn a_bump_counts_from_the_last_row_but_always_raises_the_revision() {
    let empty = Fixture::after(&[]).stream();
    for (amount, expected) in [(1000, 1000), (1, 2)] {
        let restored = Fixture::restore(&empty, amount).unwrap();
        assert_eq!(restored.store.revision(), expected);
    }
}

#[test]
fn a_snapshot_has_the_version_of_the_etcd_that_its_data_came_from() {
    for (from, cluster, storage) in [
        ("3.4.0", "3.7.0", "3.7.0"),
        ("3.5.0", "3.5.0", ""),
        ("3.6.0", "3.6.0", "3.6.0"),
        ("3.7.0", "3.7.0", "3.7.0"),
    ] {
        let version = [(schema::CLUSTER_VERSION.to_vec(), from.into())].into();
        let buckets = [(schema::KEY, BTreeMap::new()), (schema::CLUSTER, version)];
        let database = encode(&buckets.map(|(name, rows)| (name.to_vec(), rows)).into());
        let fixture = Fixture::restore(&database, 0).unwrap();
        let file = open(&fixture.stream(), true).unwrap();
        let found = ClusterRows::read(&file).unwrap().cluster.version;
        assert_eq!(found.unwrap().text(), cluster);
        assert_eq!(file.status().unwrap().version, storage);
        let changes = fixture.store.changes().unwrap();
        stream(&changes, || true, |piece| piece.version == storage).unwrap();
    }
}

fn file_with(bucket: &[u8], key: &[u8], value: Vec<u8>) -> SnapshotFile {
    let rows = BTreeMap::from([(key.to_vec(), value)]);
    let buckets = [
        (schema::KEY.to_vec(), BTreeMap::new()),
        (bucket.to_vec(), rows),
    ];
    open(&encode(&buckets.into()), false).unwrap()
}

#[test]
fn passwords_are_compared_only_if_their_salts_are_equal() {
    let with_hash = |(salt, digest): (&str, &str)| {
        let user = StoredUser {
            name: "ann".into(),
            password: format!("$2a$10${}{}", salt.repeat(22), digest.repeat(31)).into(),
            ..StoredUser::default()
        };
        file_with(schema::AUTH_USERS, b"ann", user.encode_to_vec())
    };
    for (other, differences, notes) in [
        (("a", "x"), 0, 0),
        (("b", "y"), 0, 1),
        (("a", "y"), 1, 0),
        (("b", ""), 1, 0),
    ] {
        let files = [("a", "x"), other].map(with_hash);
        let sources = [MemberSource::File, MemberSource::File];
        let (found, salted) = compare(&files, &sources).unwrap();
        assert_eq!((found.others.len(), salted.len()), (differences, notes));
    }
}

#[test]
fn a_served_member_list_replaces_stale_rows() {
    let member = |name: &str| Member {
        id: 1,
        name: name.to_owned(),
        ..Member::default()
    };
    let files = ["current", "stale"].map(|name| {
        let row = save::to_json(&crate::proto::JsonMember::from(&member(name)));
        file_with(schema::MEMBERS, b"1", row)
    });
    for (source, differences) in [
        (MemberSource::File, 1),
        (MemberSource::Served(vec![member("current")]), 0),
        (MemberSource::Served(vec![member("wrong")]), 1),
        (MemberSource::Unknown, 0),
    ] {
        let (found, _) = compare(&files, &[MemberSource::File, source]).unwrap();
        assert_eq!(found.others.len(), differences);
    }
}

#[test]
fn a_copy_of_the_placeholder_is_explained() {
    let root = TempDir::new().unwrap();
    let _dir = open_data_dir(root.path()).unwrap();
    let copy = fs::read(storage::data_dir::etcd_database(root.path())).unwrap();
    for needs_checksum in [true, false] {
        let error = open(&copy, needs_checksum).err().unwrap().to_string();
        assert!(error.contains("no backup") && error.contains("snapshot save"));
    }
}

#[test]
fn other_files_and_full_directories_are_refused() {
    let root = TempDir::new().unwrap();
    let path = root.path().join("file");
    let error = |opened: Result<SnapshotFile, FileError>| opened.err().unwrap().to_string();
    assert!(error(SnapshotFile::open(&path, false)).contains("No such file"));
    let no_checksum = "snapshot missing hash but --skip-hash-check=false";
    assert_eq!(error(open(&[b'x'; 8192], true)), no_checksum);
    assert!(error(open(&[b'x'; 8192], false)).contains("not a bbolt database"));
    let foreign = encode(&[(b"pages".to_vec(), BTreeMap::new())].into());
    assert!(error(open(&foreign, false)).contains("not an etcd database"));

    fs::write(&path, "").unwrap();
    let file = open(&SAVED, true).unwrap();
    let error = restore(&file, root.path(), &founding(0), |_| ()).unwrap_err();
    assert!(error.to_string().contains("not empty"), "{error}");
}
