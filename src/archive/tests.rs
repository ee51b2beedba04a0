//! Tests of lines, replays and expiry on archives that are written by hand, for the cases that real
//! members produce only by chance.

use std::fs;
use std::path::Path;

use futures_util::StreamExt as _;
use tempfile::TempDir;

use super::format::{
    ArchiveRetention, ArchiveSegment, ArchivedEntry, ParentRun, RunName, RunStart, SegmentName,
    pack, unpack,
};
use super::writing::{expired, last_segment, oldest_retained};
use super::*;
use crate::formats::earlier::tests::first_format_entry;
use crate::formats::entries::encode;
use crate::formats::snapshot::{self, Piece};
use crate::formats::wal::Entry;
use crate::proto::etcdserverpb::PutRequest;
use crate::state::machine::command::{Header, Login};
use crate::state::machine::members::{self, Identity};
use crate::state::machine::{Body, Machine};
use crate::state::storage::{Engine, Settings};

struct Sample {
    bucket: Bucket,
    _dir: TempDir,
}

/// Entry `index` is applied at that many milliseconds, and makes that revision.
fn moment(index: u64) -> Moment {
    Moment {
        index,
        revision: index as i64,
        time_ms: index as i64,
    }
}

fn run_name(letter: char) -> RunName {
    let random = letter.to_string().repeat(16);
    RunName::parse(&format!("20261228T000000Z-{:016x}-{random}", 7)).unwrap()
}

fn put(history: u64, index: u64) -> ArchivedEntry {
    let key = index.to_string().into();
    let header = Header {
        id: history,
        ..Header::default()
    };
    let body = Body::Put(PutRequest {
        key,
        ..PutRequest::default()
    });
    ArchivedEntry::of(Entry {
        term: 1,
        ..encode(header, body, || None)
    })
}

async fn read_lines(bucket: &Bucket) -> Result<Vec<Line>, ArchiveError> {
    Ok(Catalog::read(bucket).await?.lines)
}

impl Sample {
    fn new() -> Sample {
        let dir = tempfile::tempdir().unwrap();
        let bucket = Bucket::open(dir.path().to_str().unwrap(), None).unwrap();
        Sample { bucket, _dir: dir }
    }

    /// Writes a run with one segment for each pair of neighbours in `ends`. Its bases are empty.
    async fn run(
        &self,
        letter: char,
        parent: Option<char>,
        history: u64,
        ends: &[u64],
        bases: &[u64],
    ) {
        let name = run_name(letter);
        let bucket = &self.bucket;
        let parent = parent.map(|letter| ParentRun {
            run: run_name(letter).text,
            last: ends[0],
        });
        let start = RunStart {
            parent,
            first: ends[0] + 1,
            ..RunStart::default()
        };
        bucket
            .put(&name.start(), bucket.encode(&name.start(), &start))
            .await
            .unwrap();
        for pair in ends.windows(2) {
            let first = pair[0] + 1;
            let end = moment(pair[1]);
            let entries = (first..=end.index)
                .map(|index| put(history, index))
                .collect();
            let object = name.segment(&SegmentName {
                first,
                end,
                bytes: 0,
            });
            let segment = ArchiveSegment {
                first,
                entries,
                moments: vec![end],
            };
            bucket
                .put(&object, bucket.encode(&object, &segment))
                .await
                .unwrap();
        }
        for index in bases {
            bucket
                .put(&name.base(moment(*index)), "".into())
                .await
                .unwrap();
        }
    }

    /// Each line's name, and the revisions that it restores.
    async fn lines(&self) -> Vec<String> {
        let stretch =
            |stretch: Stretch| format!(" {}-{}", stretch.from.revision, stretch.to.revision);
        let describe = |line: &Line| {
            let stretches: String = line.stretches().into_iter().map(stretch).collect();
            format!("{}{stretches}", &line.name()[..1])
        };
        read_lines(&self.bucket)
            .await
            .unwrap()
            .iter()
            .map(describe)
            .collect()
    }

    async fn remove_line(&self, number: usize) {
        let lines = read_lines(&self.bucket).await.unwrap();
        for removal in without(&lines, &lines[number]).unwrap() {
            removal.execute(&self.bucket).await.unwrap();
        }
    }

    /// Expires the line of a run up to a base, and checks after each step that no line comes or goes.
    async fn expire(&self, letter: char, base: u64) {
        let lines = read_lines(&self.bucket).await.unwrap();
        let own = lines.iter().find(|line| line.has(&run_name(letter).text));
        for removal in expired(&lines, own.unwrap(), moment(base)) {
            removal.execute(&self.bucket).await.unwrap();
            assert_eq!(self.lines().await.len(), lines.len());
        }
    }
}

#[tokio::test]
async fn the_late_segments_of_a_deposed_leader_are_no_fork() {
    let sample = Sample::new();
    sample.run('a', None, 1, &[0, 10, 20, 30], &[10]).await;
    sample.run('b', Some('a'), 1, &[20, 25], &[]).await;
    assert_eq!(sample.lines().await, ["a 10-30"]);
    sample.run('c', Some('a'), 1, &[20, 40], &[]).await;
    sample.run('d', Some('c'), 1, &[40], &[]).await;
    assert_eq!(sample.lines().await, ["c 10-40"]);
    sample.run('e', Some('a'), 2, &[20, 35], &[]).await;
    assert_eq!(sample.lines().await, ["e 10-35", "c 10-40"]);
}

#[tokio::test]
async fn the_late_first_base_of_a_deposed_leader_is_no_fork() {
    let sample = Sample::new();
    sample.run('a', None, 1, &[0, 4, 11], &[10]).await;
    sample.run('b', Some('a'), 1, &[4, 11, 20], &[11]).await;
    assert_eq!(sample.lines().await, ["b 11-20"]);
}

#[tokio::test]
async fn expiry_keeps_the_base_before_the_oldest_time_and_what_other_lines_use() {
    let sample = Sample::new();
    sample.run('a', None, 1, &[0, 10, 20, 25], &[10]).await;
    sample.run('b', Some('a'), 1, &[20, 22], &[]).await;
    sample
        .run('c', Some('a'), 1, &[20, 30, 40, 50], &[35, 50])
        .await;
    sample.run('d', Some('c'), 1, &[50, 60, 70], &[70]).await;
    sample.run('e', Some('c'), 2, &[50, 55], &[]).await;
    sample.expire('d', 50).await;
    assert_eq!(sample.lines().await, ["e 10-55", "d 10-70"]);

    sample.remove_line(0).await;
    for (base, left) in [(10, "d 10-70"), (35, "d 35-70"), (70, "d 70-70")] {
        sample.expire('d', base).await;
        assert_eq!(sample.lines().await, [left]);
    }
    assert_eq!(sample.bucket.runs().await.unwrap(), [run_name('d')]);
}

#[tokio::test]
async fn a_time_between_two_lines_of_a_cluster_is_a_question() {
    let sample = Sample::new();
    sample.run('a', None, 1, &[0, 10, 20], &[10]).await;
    sample.run('b', None, 1, &[30, 40, 50], &[40]).await;
    let lines = read_lines(&sample.bucket).await.unwrap();
    let chosen = |name, time| choose(&lines, name, Target::Time(Time(time))).map(Line::name);
    assert_eq!(chosen(None, 20).unwrap(), "aaaaaaaa");
    assert!(
        chosen(None, 21)
            .unwrap_err()
            .to_string()
            .contains("between two lines")
    );
    assert_eq!(chosen(Some("aaaaaaaa"), 21).unwrap(), "aaaaaaaa");
    assert_eq!(chosen(None, 60).unwrap(), "bbbbbbbb");
}

#[tokio::test]
async fn a_wrong_clock_expires_at_most_the_oldest_day() {
    const DAY_MS: i64 = 24 * 60 * 60 * 1000;
    let week = ArchiveRetention::default()
        .for_next_run(std::time::Duration::from_millis(7 * DAY_MS as u64));
    for (days, today, oldest_day) in [
        (&[10, 11, 12, 13, 14, 15, 16, 17, 18][..], 18, Some(11)),
        (&[10, 11, 12, 13, 14, 15, 16, 17, 18], 400, Some(12)),
        (&[10, 11, 11, 11, 11, 11, 11, 11, 11], 400, None),
        (&[10, 11, 12, 0, 13], 13, None),
        (&[10, 400, 11, 12, 13, 14, 15, 16, 17, 18], 18, Some(11)),
    ] {
        let sample = Sample::new();
        sample.run('a', None, 1, &[0, 20], &[]).await;
        for (index, day) in (1..).zip(days) {
            let base = Moment {
                time_ms: day * DAY_MS,
                ..moment(index)
            };
            sample
                .bucket
                .put(&run_name('a').base(base), "".into())
                .await
                .unwrap();
        }
        let lines = read_lines(&sample.bucket).await.unwrap();
        let oldest = oldest_retained(&lines[0], week, Time(today * DAY_MS));
        assert_eq!(
            oldest.map(|base| base.time_ms / DAY_MS),
            oldest_day,
            "{days:?} {today}"
        );
    }
}

/// A survivor that lagged has continued from the middle of the last run.
#[tokio::test]
async fn neither_expiry_nor_pruning_leaves_a_hole_in_a_fork() {
    for prunes in [false, true] {
        let sample = Sample::new();
        sample.run('a', None, 1, &[0, 10, 20, 30], &[10]).await;
        sample
            .run('b', Some('a'), 2, &[20, 40, 50, 60], &[50])
            .await;
        if prunes {
            sample.remove_line(0).await;
            assert_eq!(sample.lines().await, ["b 10-60"]);
        } else {
            sample.expire('b', 50).await;
            assert_eq!(sample.lines().await, ["a 10-30", "b 50-60"]);
        }
    }
}

#[test]
fn an_object_under_another_name_or_of_a_newer_format_is_refused() {
    let start = RunStart {
        first: 7,
        ..RunStart::default()
    };
    let mut bytes = pack("a", &start);
    assert_eq!(unpack("a", &bytes), Ok(start));
    assert!(
        unpack::<RunStart>("b", &bytes)
            .unwrap_err()
            .contains("is damaged")
    );
    bytes.truncate(bytes.len() - 4);
    bytes["stele-archive-".len()] = b'2';
    bytes.extend(crc32c::crc32c(&[b"a", &bytes[..]].concat()).to_le_bytes());
    assert!(
        unpack::<RunStart>("a", &bytes)
            .unwrap_err()
            .contains("newer format")
    );
}

#[test]
fn a_login_of_either_format_is_withheld() {
    let login = Body::Login(Login {
        user: "root".into(),
        secret: "hidden".into(),
        auth_revision: 1,
    });
    for entry in [
        encode(Header::default(), login, || None),
        first_format_entry("login"),
    ] {
        let archived = ArchivedEntry::of(entry);
        assert!(archived.at(1).is_none() && archived.is_proposal());
        assert!(
            !prost::Message::encode_to_vec(&archived)
                .windows(6)
                .any(|window| window == b"hidden")
        );
    }
    assert!(put(1, 1).at(1).is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_that_differs_stops() {
    let sample = Sample::new();
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::open(&dir.path().join("state"), &Settings::default()).unwrap();
    let identity = Identity {
        cluster_id: 7,
        member_id: 1,
    };
    identity
        .bootstrap(&engine, &[], members::Start::NewCluster)
        .unwrap();
    let (_machine, store) = Machine::open(engine.into()).unwrap();
    let mut base = Vec::new();
    let collect = |piece: Piece| {
        base.extend(piece.bytes);
        true
    };
    snapshot::stream(&store.changes().unwrap(), || true, collect).unwrap();
    let bucket = &sample.bucket;
    let name = run_name('a');
    sample.run('a', None, 1, &[0, 1, 5], &[]).await;
    bucket
        .put(&name.base(moment(1)), base.clone().into())
        .await
        .unwrap();
    let restored = async |target| {
        let lines = read_lines(bucket).await?;
        let file = tempfile::tempfile()?;
        restore(bucket, &lines[0], target, &file, dir.path(), &mut |_, _| {}).await
    };
    assert_eq!(restored(Target::Newest).await.unwrap(), moment(5));
    assert_eq!(restored(Target::Time(Time(4))).await.unwrap(), moment(1));

    // The writer merges a segment after the restore has listed it.
    sample.run('a', None, 1, &[1, 3], &[]).await;
    let name_of = |last| {
        name.segment(&SegmentName {
            first: 2,
            end: moment(last),
            bytes: 0,
        })
    };
    bucket.delete(vec![name_of(5)]).await.unwrap();
    let listed = read_lines(bucket).await.unwrap();
    let file = tempfile::tempfile().unwrap();
    sample.run('a', None, 1, &[0, 1, 5], &[]).await;
    bucket.delete(vec![name_of(3)]).await.unwrap();
    let outcome = restore(
        bucket,
        &listed[0],
        Target::Newest,
        &file,
        dir.path(),
        &mut |_, _| {},
    )
    .await;
    assert_eq!(outcome.unwrap().revision, 3);

    // The cluster has refused one of these puts.
    let end = Moment {
        revision: 7,
        ..moment(8)
    };
    let object = name.segment(&SegmentName {
        first: 6,
        end,
        bytes: 0,
    });
    let entries = (6..=8).map(|index| put(1, index)).collect();
    let segment = ArchiveSegment {
        first: 6,
        entries,
        moments: vec![moment(5), end],
    };
    bucket
        .put(&object, bucket.encode(&object, &segment))
        .await
        .unwrap();
    for target in [Target::Newest, Target::Revision(6)] {
        let error = restored(target).await.unwrap_err().to_string();
        assert!(
            error.contains(&format!("{object} does not replay as it was applied")),
            "{error}"
        );
    }
    // A base at the wanted revision is not used, so it does not matter that this one is empty.
    bucket.put(&name.base(moment(5)), "".into()).await.unwrap();
    assert_eq!(restored(Target::Revision(5)).await.unwrap(), moment(5));
}

#[tokio::test]
async fn a_lost_folder_is_named() {
    let sample = Sample::new();
    let dir = tempfile::tempdir().unwrap();
    let bucket = &sample.bucket;
    let name = run_name('b');
    sample.run('b', Some('a'), 1, &[19, 30], &[]).await;
    let parent = ParentRun {
        run: run_name('a').text,
        last: 20,
    };
    let start = RunStart {
        parent: Some(parent.clone()),
        first: 20,
        ..RunStart::default()
    };
    let stored = bucket.encode(&name.start(), &start);
    bucket.put(&name.start(), stored).await.unwrap();
    let lines = read_lines(bucket).await.unwrap();
    let outcome = verify(bucket, &lines[0], 2, dir.path(), &mut |_, _| {}, &mut drop).await;
    let error = outcome.unwrap_err().to_string();
    assert!(
        error.contains(&format!("{} is missing", parent.run)),
        "{error}"
    );
}

#[tokio::test]
async fn a_new_leader_ignores_the_late_segments_of_the_last_one() {
    let sample = Sample::new();
    let name = run_name('a');
    sample
        .run('a', None, 1, &[0, 10, 20, 30, 40, 50, 60], &[])
        .await;
    let last = async |applied| {
        let found = last_segment(&sample.bucket, &name, (1, applied)).await;
        found.unwrap().map(|(_, segment)| segment.end.index)
    };
    assert_eq!((last(60).await, last(59).await), (Some(60), Some(50)));
    assert_eq!(last(10).await, None);
}

/// Without the permission to enter a folder, its names can be read, but not its files' sizes.
#[test]
fn files_that_cannot_be_examined_do_not_make_an_archive_shorter() {
    use std::os::unix::fs::PermissionsExt as _;

    use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

    // Root ignores permissions. The runtime's threads inherit this change.
    let mut sets = capabilities(None).unwrap();
    sets.effective -= CapabilitySet::DAC_OVERRIDE | CapabilitySet::DAC_READ_SEARCH;
    set_capabilities(None, sets).unwrap();

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let sample = Sample::new();
    let run = run_name('a');
    let root = Path::new(sample.bucket.url());
    let log = root.join(run.log());
    fs::create_dir_all(&log).unwrap();
    fs::write(log.join("segment"), "").unwrap();

    for folder in [root, &log] {
        fs::set_permissions(folder, fs::Permissions::from_mode(0o600)).unwrap();
        let listed = runtime.block_on(async {
            assert_eq!(sample.bucket.runs().await.unwrap(), [run_name('a')]);
            sample.bucket.list(run.log(), None).next().await
        });
        fs::set_permissions(folder, fs::Permissions::from_mode(0o700)).unwrap();
        assert!(matches!(listed, Some(Err(_))), "{folder:?}: {listed:?}");
    }
}
