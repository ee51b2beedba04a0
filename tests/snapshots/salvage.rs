//! Restores damaged data directories. Every difference from the member's data must be in the list
//! of losses, and the source must stay unchanged.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rand::Rng as _;
use stele::proto::client::etcdserverpb::alarm_request::AlarmAction;
use stele::proto::client::etcdserverpb::compare::{CompareTarget, TargetUnion};
use stele::proto::client::etcdserverpb::{
    AlarmRequest, AlarmType, AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
};

use crate::support::client::{PASSWORD, ROOT};
use crate::support::manifest;
use crate::support::process::{Program, Server, Settings};
use crate::support::read_back;
use crate::support::requests::{get_request, put_if_unchanged};
use crate::support::settings::random;
use crate::tools::{Tool, run, try_run};
use crate::workload::Workload;
use crate::{content, restore_arguments};

const WHOLE: &str = "nothing is lost";
const ACCEPT: &[&str] = &["--skip-hash-check"];

type Pairs = BTreeMap<Bytes, Bytes>;

async fn start() -> Server {
    Server::start(Settings::new(Program::Stele)).await
}

async fn pairs(server: &Server) -> Pairs {
    let (_, pairs) = read_back::everything(&server.client(), 0).await.unwrap();
    pairs.into_iter().map(|it| (it.key, it.value)).collect()
}

/// A value that does not compress, so that a test finds it in the files.
fn value(seed: u64, len: usize) -> Vec<u8> {
    let mut value = vec![0; len];
    random(seed).fill(&mut value[..]);
    value
}

async fn fill(server: &Server, numbers: impl Iterator<Item = u64>, round: u64) -> i64 {
    let (client, mut revision) = (server.client(), 0);
    for number in numbers {
        let len = if number % 50 == 0 { 2000 } else { 500 };
        revision = client
            .put(format!("key{number:03}"), value(round * 1000 + number, len))
            .await;
    }
    revision
}

/// Flushes the store. A restore cannot go back to an earlier flush afterwards.
async fn flush(server: &mut Server) {
    server.stop().await;
    server.restart().await;
}

fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|it| it.unwrap().path()) {
        match path.is_dir() {
            true => found.extend(files(&path)),
            false => found.extend([(path.clone(), fs::read(path).unwrap())]),
        }
    }
    found
}

fn position(bytes: &[u8], part: &[u8]) -> Option<usize> {
    bytes.windows(part.len()).position(|it| it == part)
}

/// Flips a bit of `part` in each file that has `kind` in its name, or is a table of that column.
fn flip(server: &Server, kind: &str, part: &[u8]) {
    let (mut flipped, property) = (0, format!("name{kind}"));
    for (path, mut bytes) in files(&server.data_dir()) {
        let name = path.file_name().unwrap().to_str().unwrap();
        if (name.contains(kind)
            || (name.ends_with(".sst") && position(&bytes, property.as_bytes()).is_some()))
            && let Some(at) = position(&bytes, part)
        {
            bytes[at] ^= 1;
            fs::write(path, bytes).unwrap();
            flipped += 1;
        }
    }
    assert!(flipped > 0, "no {kind} file has these bytes");
}

fn flip_value(server: &Server, kind: &str, seed: u64) {
    flip(server, kind, &value(seed, 64)[32..]);
}

fn try_restore(source: &Server, more: &[&str]) -> (Option<Server>, String) {
    let (server, before) = (
        Server::create(Settings::new(Program::Stele)),
        files(&source.data_dir()),
    );
    let mut arguments = restore_arguments(&server, &source.data_dir());
    arguments.extend(more.iter().copied().map(str::to_owned));
    let output = try_run(Tool::Stele, &arguments);
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(
        before == files(&source.data_dir()),
        "the source has changed"
    );
    assert_eq!(
        server.data_dir().exists(),
        output.status.success(),
        "{said}"
    );
    (output.status.success().then_some(server), said)
}

async fn restore(source: &Server, more: &[&str]) -> (Server, String) {
    let (server, said) = try_restore(source, more);
    let mut server = server.expect(&said);
    server.restart().await;
    (server, said)
}

/// Returns the number of keys that differ. Each must be named, or be missing from a named range.
fn check_differences(expected: &Pairs, found: &Pairs, said: &str) -> usize {
    let extra = found.keys().filter(|key| !expected.contains_key(*key));
    let changed = expected
        .keys()
        .filter(|key| found.get(*key) != expected.get(*key));
    let differing = Vec::from_iter(changed.chain(extra));
    for key in &differing {
        let name = str::from_utf8(key).unwrap();
        let mut ranges = said.lines().filter(|it| it.starts_with("lost: keys from"));
        let is_in_range = ranges.any(|line| {
            let line = line.replace("\\x00", "\0");
            let parts = Vec::from_iter(line.split('"'));
            parts[1] <= name && parts.get(3).is_none_or(|end| name < *end)
        });
        let is_named = said.contains(&format!("key {name:?}"));
        assert!(
            is_named || (is_in_range && !found.contains_key(*key)),
            "{name}: {said}"
        );
    }
    differing.len()
}

#[tokio::test]
async fn a_killed_member_with_its_own_log_folder_is_restored_whole() {
    let log = tempfile::tempdir().unwrap();
    let option = format!("wal-dir={}", log.path().display());
    let mut source =
        Server::start(Settings::new(Program::Stele).argument(&format!("--{option}"))).await;
    Workload::new(4).run(&source).await;
    flush(&mut source).await;
    fill(&source, 0..10, 0).await;
    let expected = content(&source).await;
    let refusal = |source: &Server, target: &Server| {
        let mut arguments = restore_arguments(target, &source.data_dir());
        arguments[3] += "/new";
        String::from_utf8(try_run(Tool::Stele, &arguments).stderr).unwrap()
    };
    let other = Server::create(Settings::new(Program::Stele));
    assert!(refusal(&source, &other).contains("in use by another process"));
    source.kill();
    assert!(refusal(&source, &source).contains("must stay unchanged"));

    let (refused, said) = try_restore(&source, &[]);
    assert!(
        refused.is_none() && said.contains("--source-wal-dir"),
        "{said}"
    );
    let member = source.data_dir().join("member");
    fs::rename(member.join("snap/state"), member.join("snap/state-2")).unwrap();
    for name in ["FORMAT", "snap/state.current", "snap/state-2/CURRENT"] {
        fs::write(member.join(name), b"\xffgarbled").unwrap();
    }
    flip(&source, "MANIFEST", b"leveldb.BytewiseComparator");
    let (server, said) = restore(&source, &[&format!("--source-{option}")]).await;
    assert!(said.contains(WHOLE), "{said}");
    assert_eq!(content(&server).await, expected);
}

#[tokio::test]
async fn a_damaged_entry_costs_only_what_the_store_lacks() {
    let mut source = start().await;
    fill(&source, 0..10, 0).await;
    flush(&mut source).await;
    fill(&source, 10..20, 0).await;
    let mut expected = pairs(&source).await;
    source.kill();
    flip_value(&source, "wal", 5);
    assert_eq!(pairs(&restore(&source, &[]).await.0).await, expected);

    for (number, loss) in [(19, "lost: any entries"), (15, "doubtful: key \"key016\"")] {
        flip_value(&source, "wal", number);
        let (refused, said) = try_restore(&source, &[]);
        assert!(refused.is_none() && said.contains(ACCEPT[0]), "{said}");
        let (server, said) = restore(&source, ACCEPT).await;
        assert!(
            said.contains(loss) && said.contains("AUTHENTICATION IS OFF"),
            "{said}"
        );
        expected.split_off(format!("key{number:03}").as_bytes());
        assert_eq!(pairs(&server).await, expected);
    }
}

#[tokio::test]
async fn keys_and_history_stand_in_for_each_other() {
    let mut source = start().await;
    fill(&source, 0..200, 0).await;
    flush(&mut source).await;
    fill(&source, 101..102, 1).await;
    let (expected, whole) = (pairs(&source).await, content(&source).await);
    source.kill();
    let sound = files(&source.data_dir());
    flip_value(&source, "current", 101);
    assert_eq!(content(&restore(&source, &[]).await.0).await, whole);

    flip_value(&source, "log", 101);
    let (server, said) = restore(&source, ACCEPT).await;
    let lost = check_differences(&expected, &pairs(&server).await, &said);
    assert!((1..20).contains(&lost), "a block has 16 keys: {said}");

    for (path, bytes) in sound {
        fs::write(path, bytes).unwrap();
    }
    flip_value(&source, "log", 101);
    let (server, said) = restore(&source, ACCEPT).await;
    assert_eq!(pairs(&server).await, expected);
    let compacted = content(&server).await.compact_revision;
    assert!((103..170).contains(&compacted), "{said}");
    assert!(
        said.starts_with(&format!(
            "lost: the history of revisions 1 to {},",
            compacted - 1
        )),
        "{said}"
    );
}

#[tokio::test]
async fn the_log_replaces_a_recent_file() {
    let mut source = start().await;
    fill(&source, 0..10, 0).await;
    let expected = content(&source).await;
    source.stop().await;
    flip_value(&source, "blob", 0);
    assert_eq!(content(&restore(&source, &[]).await.0).await, expected);
}

#[tokio::test]
async fn a_missing_table_costs_no_values_of_other_tables() {
    let mut source = start().await;
    for number in [0, 50] {
        fill(&source, number..=number, 0).await;
        flush(&mut source).await;
    }
    source.kill();
    let mut store = files(&source.data_dir());
    store.retain(|_, bytes| position(bytes, b"namevalues").is_some());
    fs::remove_file(store.pop_last().unwrap().0).unwrap();
    let (server, said) = restore(&source, ACCEPT).await;
    assert!(said.starts_with("lost: key \"key050\""), "{said}");
    assert_eq!(pairs(&server).await[&b"key000"[..]], value(0, 2000));
}

#[tokio::test]
async fn a_missing_table_is_left_out_although_the_manifest_ends_inside_a_flush() {
    let mut source = start().await;
    fill(&source, 0..10, 0).await;
    source.stop().await;
    let mut older = files(&source.data_dir());
    older.retain(|path, _| path.extension().is_some_and(|end| end == "sst"));
    source.restart().await;
    fill(&source, 10..20, 0).await;
    let expected = pairs(&source).await;
    source.stop().await;

    let path = manifest::path_in(&source.data_dir());
    let mut records = manifest::records(&fs::read(&path).unwrap());
    while manifest::left_in_group(&records[records.len() - 1]) != Some(1) {
        records.pop();
    }
    fs::write(path, manifest::encode(&records)).unwrap();

    // A merge after that flush may have deleted other tables. Only the history is to be missing.
    for (path, bytes) in &older {
        fs::write(path, bytes).unwrap();
    }
    older.retain(|_, bytes| position(bytes, b"namelog").is_some());
    fs::remove_file(older.pop_last().unwrap().0).unwrap();

    let (server, said) = restore(&source, ACCEPT).await;
    assert!(pairs(&server).await == expected, "{said}");
}

#[tokio::test]
async fn entries_that_meet_lost_values_are_replayed_or_named() {
    let mut source = start().await;
    let revision = fill(&source, [0, 150, 100, 50].into_iter(), 0).await;
    flush(&mut source).await;
    let (client, new) = (source.client(), Bytes::from("new"));
    client
        .must(put_if_unchanged(&"key050".into(), revision, &new))
        .await;
    let mut by_value = put_if_unchanged(&"key150".into(), 0, &new);
    by_value.compare[0].key = "key100".into();
    by_value.compare[0].target = CompareTarget::Value.into();
    by_value.compare[0].target_union = Some(TargetUnion::Value(value(100, 2000).into()));
    assert!(client.must(by_value).await.succeeded);
    let expected = pairs(&source).await;
    source.kill();
    flip_value(&source, "blob", 50);
    flip_value(&source, "blob", 100);

    let (server, said) = restore(&source, ACCEPT).await;
    let found = pairs(&server).await;
    assert_eq!(check_differences(&expected, &found, &said), 2);
    assert!(
        !said.contains("key050") && !found.contains_key(&b"key100"[..]),
        "{said}"
    );
    assert!(
        read_back::everything(&server.client(), revision)
            .await
            .is_err()
    );
}

#[tokio::test]
async fn damaged_accounts_never_turn_auth_off_silently() {
    let mut source = start().await;
    let client = source.client();
    // The long name ends the block that says whether auth is on. root is in the next one.
    for name in [format!("guest{}", "z".repeat(5000)), ROOT.to_owned()] {
        let password = PASSWORD.to_owned();
        client
            .must(AuthUserAddRequest {
                name,
                password,
                ..Default::default()
            })
            .await;
    }
    let (user, role) = (ROOT.to_owned(), ROOT.to_owned());
    client.must(AuthUserGrantRoleRequest { user, role }).await;
    client.must(AuthEnableRequest {}).await;
    flush(&mut source).await;
    source.kill();
    flip(&source, "default", b"guest");
    let (server, said) = restore(&source, ACCEPT).await;
    assert!(
        said.contains("lost: users") && said.contains("authentication is on"),
        "{said}"
    );
    assert!(server.client().call(get_request("key")).await.is_err());
    server.client().log_in(ROOT).await.unwrap();

    flip(&source, "default", b"root");
    let (refused, said) = try_restore(&source, &[]);
    assert!(
        refused.is_none() && said.contains("AUTHENTICATION IS OFF"),
        "{said}"
    );
}

#[tokio::test]
async fn a_corrupt_alarm_makes_all_keys_doubtful() {
    let mut source = start().await;
    let alarm = AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: 1,
        alarm: AlarmType::Corrupt.into(),
    };
    source.client().must(alarm).await;
    source.kill();

    let (refused, said) = try_restore(&source, &[]);
    assert!(refused.is_none(), "{said}");
    assert!(said.contains("has a CORRUPT alarm"), "{said}");
}

#[tokio::test]
async fn a_log_from_before_a_restore_is_doubtful() {
    let mut source = start().await;
    source.client().put("key", "value").await;
    source.kill();
    let old = source.data_dir().with_file_name("old");
    fs::rename(source.data_dir(), &old).unwrap();
    run(Tool::Stele, &restore_arguments(&source, &old));

    let old_log = format!("--source-wal-dir={}/member/wal", old.display());
    let (refused, said) = try_restore(&source, &[&old_log]);
    assert!(refused.is_none(), "{said}");
    assert!(said.contains("the raft log may be from before"), "{said}");
}

#[tokio::test]
async fn damage_to_any_file_of_the_store_is_reported() {
    let mut source = start().await;
    fill(&source, 0..120, 0).await;
    flush(&mut source).await;
    source.client().delete("key020", "key030").await;
    let revision = fill(&source, (0..120).step_by(3), 1).await;
    source.client().compact(revision - 20).await;
    flush(&mut source).await;
    fill(&source, (0..120).step_by(17), 2).await;
    let expected = pairs(&source).await;
    source.kill();
    let mut store = files(&source.data_dir().join("member/snap/state"));
    store.retain(|path, _| {
        [".sst", ".blob", "MANIFEST"]
            .iter()
            .any(|it| path.to_str().unwrap().contains(it))
    });
    assert!(store.len() > 5);
    for (path, sound) in store {
        let mut flipped = sound.clone();
        flipped[sound.len() / 3] ^= 4;
        for damaged in [Some(&flipped[..]), Some(&sound[..sound.len() / 2]), None] {
            damaged
                .map_or_else(|| fs::remove_file(&path), |it| fs::write(&path, it))
                .unwrap();
            let (server, said) = restore(&source, ACCEPT).await;
            println!("{path:?} with {:?} bytes: {said}", damaged.map(<[u8]>::len));
            let differing = check_differences(&expected, &pairs(&server).await, &said);
            assert!(differing < expected.len() * 2 / 3, "too little was saved");
        }
        fs::write(&path, sound).unwrap();
    }
}
