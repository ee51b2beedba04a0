//! A server is killed, and its raft log is damaged before it starts again.
//!
//! The server must either have every acknowledged write, or report the damaged file in a warning or
//! a startup error. A full disk is tested by the failpoint `wal_write` and in
//! `tests/space`.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use bytes::Bytes;

use self::Outcome::{Refuses, Starts};
use crate::support::process::{Program, Server, Settings};
use crate::support::read_back;
use crate::support::requests::put_request;

const KEYS: usize = 20;
const MIDDLE: usize = KEYS / 2;
const LAST: usize = KEYS - 1;
const PAGE_BYTES: u64 = 4096;

#[derive(Debug, Clone, Copy)]
enum Damage {
    /// The number selects the put whose record is damaged.
    FlipInValue(usize),
    FlipInLength(usize),
    ZeroPage(usize),
    TruncateInside(usize),
    TruncateBefore(usize),
    FlipInHeader,
    FlipInUnusedSpace,
    RemoveFirstSegment,
    RemoveLastSegment,
    RemoveOnlySegment,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Outcome {
    Starts,
    Refuses,
}

/// Each case lists the damage, the outcome expected of stele, and the outcome expected of etcd 3.7.
const CASES: [(Damage, Outcome, Outcome); 13] = [
    (Damage::FlipInValue(MIDDLE), Refuses, Refuses),
    (Damage::FlipInValue(LAST), Refuses, Refuses),
    (Damage::FlipInHeader, Refuses, Refuses),
    (Damage::FlipInUnusedSpace, Starts, Starts),
    (Damage::ZeroPage(LAST), Starts, Starts),
    (Damage::RemoveFirstSegment, Refuses, Refuses),
    // etcd cannot tell that the end of its log is missing.
    (Damage::TruncateInside(MIDDLE), Refuses, Starts),
    (Damage::TruncateBefore(MIDDLE), Refuses, Starts),
    (Damage::RemoveLastSegment, Refuses, Starts),
    // etcd treats this damage as a torn write, and drops the intact records after it.
    (Damage::FlipInLength(MIDDLE), Refuses, Starts),
    (Damage::FlipInLength(LAST), Refuses, Starts),
    (Damage::ZeroPage(MIDDLE), Refuses, Starts),
    // etcd starts as a new member.
    (Damage::RemoveOnlySegment, Refuses, Starts),
];

#[tokio::test]
async fn no_damage_loses_a_write_silently() {
    for (damage, expected, _) in CASES {
        let (server, outcome) = start_damaged(Program::Stele, damage).await;
        let log = server.log_tail();
        assert_eq!(outcome, expected, "{damage:?}\n{log}");
        assert!(
            log.contains(wal_dir(&server).to_str().unwrap()),
            "{damage:?}\n{log}"
        );
        if outcome == Starts {
            let found = count_keys(&server).await;
            assert_eq!(found, damage.first_damaged_put(), "{damage:?}");
        }
    }
}

#[tokio::test]
async fn a_sole_member_serves_without_acknowledged_writes_only_by_force() {
    const FORCE: &str = "--force-new-cluster";
    let (mut server, outcome) = start_damaged(Program::Stele, Damage::TruncateInside(MIDDLE)).await;
    assert_eq!(outcome, Refuses);
    assert!(server.log_tail().contains(FORCE), "{}", server.log_tail());

    // A supervisor starts it again. The first refusal must not have mended the log.
    server.spawn();
    server.wait_until_ready().await.unwrap_err();

    server.settings_mut().arguments.push(FORCE.to_owned());
    server.restart().await;
    assert_eq!(count_keys(&server).await, MIDDLE);

    server.kill();
    server.settings_mut().arguments.pop();
    server.restart().await;
    assert_eq!(count_keys(&server).await, MIDDLE);
}

#[tokio::test]
#[ignore = "needs real etcd; `make compat` runs it"]
async fn etcd_has_the_listed_outcomes() {
    for (damage, _, expected) in CASES {
        let (server, outcome) = start_damaged(Program::Etcd, damage).await;
        assert_eq!(outcome, expected, "{damage:?}\n{}", server.log_tail());
    }
}

#[tokio::test]
async fn two_servers_cannot_share_a_log() {
    let first = start(Program::Stele).await;
    let argument = format!("--wal-dir={}", wal_dir(&first).display());
    let mut second = Server::create(Settings::new(Program::Stele).argument(&argument));
    second.spawn();
    second.wait_until_ready().await.unwrap_err();
    let log = second.log_tail();
    assert!(log.contains("in use by another process"), "{log}");
}

async fn count_keys(server: &Server) -> usize {
    let (_, kvs) = read_back::everything(&server.client(), 0).await.unwrap();
    kvs.iter().filter(|kv| kv.key.starts_with(b"key")).count()
}

async fn start(program: Program) -> Server {
    let mut server = Server::create(Settings::new(program).log_level("warn"));
    let argument = format!("--wal-dir={}", wal_dir(&server).display());
    server.settings_mut().arguments.push(argument);
    server.restart().await;
    server
}

async fn start_damaged(program: Program, damage: Damage) -> (Server, Outcome) {
    let mut server = start(program).await;
    // A new member flushes its store in the background. Restart it gracefully, so that this flush
    // has finished before the log is removed.
    if matches!(damage, Damage::RemoveOnlySegment) {
        server.terminate().await;
        // Without a log, etcd needs 7 s to start for each entry that its database holds. This flag
        // keeps the puts out of the database.
        let no_commits = "--backend-batch-interval=1h".to_owned();
        server.settings_mut().arguments.push(no_commits);
        server.restart().await;
    }
    let client = server.client();
    for number in 0..KEYS {
        let value = vec![b'v'; 3 * PAGE_BYTES as usize];
        client.put(key(number), value).await;
    }
    if matches!(
        damage,
        Damage::RemoveFirstSegment | Damage::RemoveLastSegment
    ) {
        // These puts fail because their lease does not exist. They fill the log but add no data to
        // the store, so they cause no flush.
        let filler = put_request(&"filler".into(), &vec![b'f'; 1 << 20].into(), 1);
        while segments(&server).len() < 2 {
            client.call(filler.clone()).await.unwrap_err();
        }
    }
    server.kill();
    damage.inflict(&segments(&server));
    fs::remove_file(server.log_path()).unwrap();
    server.spawn();
    let outcome = server.wait_until_ready().await.map_or(Refuses, |()| Starts);
    assert_eq!(
        server.is_running(),
        outcome == Starts,
        "{damage:?}: it hangs"
    );
    (server, outcome)
}

impl Damage {
    fn first_damaged_put(self) -> usize {
        match self {
            Damage::FlipInValue(number)
            | Damage::FlipInLength(number)
            | Damage::ZeroPage(number)
            | Damage::TruncateInside(number)
            | Damage::TruncateBefore(number) => number,
            _ => KEYS,
        }
    }

    fn inflict(self, segments: &[PathBuf]) {
        let file = File::options()
            .read(true)
            .write(true)
            .open(&segments[0])
            .unwrap();
        let frame = |number| find_frame(&file, &key(number));
        let flip = |offset| file.write_all_at(&[read::<1>(&file, offset)[0] ^ 0x10], offset);
        let done = match self {
            Damage::FlipInValue(number) => flip(frame(number) + 1000),
            Damage::FlipInLength(number) => flip(frame(number) + 4),
            Damage::FlipInHeader => flip(38),
            Damage::FlipInUnusedSpace => flip(file.metadata().unwrap().len() - 1),
            Damage::ZeroPage(number) => {
                let page = (frame(number) + 1).next_multiple_of(PAGE_BYTES);
                file.write_all_at(&[0; PAGE_BYTES as usize], page)
            }
            Damage::TruncateInside(number) => file.set_len(frame(number) + 1000),
            Damage::TruncateBefore(number) => file.set_len(frame(number)),
            Damage::RemoveFirstSegment | Damage::RemoveOnlySegment => fs::remove_file(&segments[0]),
            Damage::RemoveLastSegment => fs::remove_file(&segments[1]),
        };
        done.unwrap();
    }
}

/// The offset of the first frame that has `key` near its start.
fn find_frame(file: &File, key: &[u8]) -> u64 {
    let mut offset = 0;
    loop {
        let length = u32::from_le_bytes(read(file, offset));
        let start = read::<100>(file, offset + 8);
        if length > 100 && start.windows(key.len()).any(|window| window == key) {
            return offset;
        }
        offset += 8 + u64::from(length).next_multiple_of(8);
    }
}

fn read<const N: usize>(file: &File, offset: u64) -> [u8; N] {
    let mut bytes = [0; N];
    file.read_exact_at(&mut bytes, offset).unwrap();
    bytes
}

fn key(number: usize) -> Bytes {
    format!("key/{number:02}").into()
}

fn wal_dir(server: &Server) -> PathBuf {
    server.data_dir().with_file_name("wal")
}

fn segments(server: &Server) -> Vec<PathBuf> {
    let paths = fs::read_dir(wal_dir(server))
        .unwrap()
        .map(|file| file.unwrap().path());
    let mut paths: Vec<_> = paths
        .filter(|path| path.extension().is_some_and(|end| end == "wal"))
        .collect();
    paths.sort();
    paths
}
