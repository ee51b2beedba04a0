//! Tests the log on a real disk: its format, its operations, and damaged files. Power loss and
//! failing disks are tested in `tests/sim/log.rs`.

mod failed_sync;

use std::fs;
use std::ops::Range;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::record::{Encoder, frame_sizes};
use super::*;
use crate::test_settings::stride;

pub(crate) const OWNER: Metadata = Metadata {
    member_id: 1,
    cluster_id: 7,
    is_stele: true,
};

fn entries(indexes: Range<u64>, term: u64) -> Vec<Entry> {
    let entry = |index: u64| Entry {
        index,
        term,
        data: format!("entry {index} of term {term}").into(),
        context: index.to_be_bytes().to_vec().into(),
        ..Entry::default()
    };
    indexes.map(entry).collect()
}

pub(crate) fn state(term: u64, vote: u64, commit: u64) -> HardState {
    HardState {
        term,
        vote,
        commit,
        ..HardState::default()
    }
}

/// A log directory in which each segment holds about 50 writes.
struct Fixture {
    settings: WalSettings,
    _root: TempDir,
}

impl Fixture {
    /// A log with the entries 1 to `last` of term 2, each in a write of its own.
    fn with_entries(last: u64) -> (Fixture, Wal) {
        // Prefer a file system in memory, because some tests sync thousands of times.
        let root = tempfile::tempdir_in("/dev/shm")
            .or_else(|_| tempfile::tempdir())
            .unwrap();
        let settings = WalSettings {
            segment_bytes: 4096,
            ..WalSettings::on_disk(&root.path().join("missing/wal"))
        };
        let wal = Wal::create(&settings, OWNER, LogId::default(), &state(2, 1, 0), &[]).unwrap();
        for entry in entries(1..last + 1, 2) {
            wal.persist(None, &[entry], None).unwrap();
        }
        (
            Fixture {
                settings,
                _root: root,
            },
            wal,
        )
    }

    fn open(&self, applied: u64) -> Result<Wal, WalError> {
        Wal::open(
            &self.settings,
            OWNER.member_id,
            applied,
            0,
            Losses::Accepted,
        )
        .map(Option::unwrap)
    }

    fn segments(&self) -> Vec<PathBuf> {
        let dir = &*self.settings.dir;
        segment::list(dir)
            .unwrap()
            .iter()
            .map(|id| id.path(dir))
            .collect()
    }

    /// Replaces a segment's content, and returns the offset at which `open` then reports damage.
    #[track_caller]
    fn refusal(&self, segment: &Path, content: &[u8]) -> usize {
        fs::write(segment, content).unwrap();
        let Err(WalError::Damaged { path, offset, .. }) = self.open(0) else {
            panic!("the damage was not found");
        };
        assert_eq!(path, segment);
        assert!(
            fs::read(segment).unwrap() == content,
            "the file was changed"
        );
        offset as usize
    }
}

fn read_all(wal: &Wal) -> Vec<Entry> {
    wal.read(wal.base().index + 1, wal.last_index() + 1, u64::MAX)
        .unwrap()
}

/// The offset of each frame in a segment, and the end of the last one.
fn frame_offsets(content: &[u8]) -> Vec<usize> {
    let next = |offset: &usize| {
        let (record, frame) = frame_sizes(&content[*offset..])?;
        (record > 0).then_some(offset + frame)
    };
    std::iter::successors(Some(0), next).collect()
}

#[test]
fn the_records_of_etcd_are_reproduced_byte_for_byte() {
    // The log of a new etcd 3.6 after 20 puts, without its preallocated zeros.
    let original = include_bytes!("../../../../tests/data/etcd.wal");
    let bytes = bytes::Bytes::from_static(original);
    let (mut encoder, mut offset) = (Encoder::default(), 0);
    while let Some((envelope, frame_bytes)) = record::Envelope::parse(&bytes, offset) {
        match envelope.into_record().unwrap() {
            record::Record::Crc => {}
            record::Record::Metadata(metadata) => encoder.segment_header(&metadata),
            record::Record::Entry(entry) => encoder.entry(&entry),
            record::Record::State(state) => encoder.state(&state),
            record::Record::Snapshot(snapshot) => encoder.snapshot(snapshot, None),
        }
        offset += frame_bytes;
    }
    assert_eq!(encoder.buffer, original);
}

#[test]
fn a_new_term_replaces_entries_of_earlier_segments() {
    let (fixture, wal) = Fixture::with_entries(200);
    assert!(fixture.segments().len() > 3);
    wal.persist(None, &entries(20..220, 3), Some(state(3, 2, 19)))
        .unwrap();
    let expected = [entries(1..20, 2), entries(20..220, 3)].concat();
    assert_eq!(read_all(&wal), expected);
    drop(wal);
    for applied in 0..220 {
        let wal = fixture.open(applied).unwrap();
        assert_eq!(read_all(&wal), expected[applied as usize..]);
        assert_eq!(wal.hard_state(), state(3, 2, 19));
    }
    let reader = WalReader::open(fixture.settings.dir.path()).unwrap();
    assert_eq!(reader.read(10).unwrap().entries, expected[9..]);
}

#[test]
fn a_write_larger_than_the_buffer_is_read_back() {
    let (fixture, wal) = Fixture::with_entries(0);
    let mut large = entries(1..6, 2);
    for entry in &mut large {
        entry.data = vec![entry.index as u8; 600_001].into();
    }
    wal.persist(None, &large, None).unwrap();
    for (max_bytes, count) in [(0, 1), (1_300_000, 2), (u64::MAX, 5)] {
        assert!(wal.read(1, 6, max_bytes).unwrap() == large[..count]);
    }
    drop(wal);
    assert!(read_all(&fixture.open(0).unwrap()) == large);
}

#[test]
fn trimmed_entries_stay_on_disk_until_a_purge() {
    let (fixture, wal) = Fixture::with_entries(300);
    wal.trim(300);
    assert_eq!((wal.term(299), wal.term(300)), (None, Some(2)));
    drop(wal);
    // Trimmed entries stay on disk. In a copy of a live data directory, the store may be older than
    // the log and still need them.
    assert_eq!(read_all(&fixture.open(250).unwrap()), entries(251..301, 2));
    let wal = Wal::open(&fixture.settings, 1, 300, 60, Losses::Accepted)
        .unwrap()
        .unwrap();
    assert_eq!(wal.base(), (240, 2).into());
    wal.trim(300);
    wal.purge().unwrap();
    assert_eq!(fixture.segments().len(), 1);
    drop(wal);
    let wal = fixture.open(300).unwrap();
    assert_eq!(
        (wal.base(), wal.hard_state()),
        ((300, 2).into(), state(2, 1, 0))
    );
}

#[test]
fn kept_segments_hold_a_trim_back_until_fewer_are_kept() {
    let (fixture, wal) = Fixture::with_entries(300);
    assert!(fixture.segments().len() > 4);
    wal.keep_segments(3);
    wal.trim(299);
    let kept = wal.base().index;
    wal.purge().unwrap();
    // The base entry is in the segment before them.
    assert_eq!(fixture.segments().len(), 4);
    assert_eq!(read_all(&wal), entries(kept + 1..301, 2));
    assert!(wal.read(kept, kept + 1, 0).is_err());
    wal.keep_segments(2);
    assert!((kept + 1..299).contains(&wal.base().index));
    wal.keep_segments(0);
    assert_eq!(wal.base().index, 299);
}

#[test]
fn a_snapshot_replaces_all_entries() {
    for index in [20, 1000] {
        let (fixture, wal) = Fixture::with_entries(100);
        let after = entries(index + 1..index + 4, 9);
        wal.persist(Some((index, 5).into()), &after, Some(state(9, 3, index)))
            .unwrap();
        drop(wal);
        assert!(matches!(
            fixture.open(10),
            Err(WalError::MissingEntry { index: 11, .. })
        ));
        let wal = Wal::open(&fixture.settings, 1, index, 5000, Losses::Accepted)
            .unwrap()
            .unwrap();
        assert_eq!((wal.base(), read_all(&wal)), ((index, 5).into(), after));
        wal.purge().unwrap();
        assert_eq!(fixture.segments().len(), 1);
    }
}

#[test]
fn only_the_owner_can_read_the_log() {
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    let (fixture, _) = Fixture::with_entries(0);
    assert_eq!(mode(fixture.settings.dir.path()), 0o700);
    assert_eq!(mode(&fixture.segments()[0]), 0o600);
}

#[test]
fn the_log_of_etcd_is_not_taken_for_ours() {
    let (fixture, _) = Fixture::with_entries(0);
    fs::write(
        &fixture.segments()[0],
        include_bytes!("../../../../tests/data/etcd.wal"),
    )
    .unwrap();
    assert!(matches!(fixture.open(0), Err(WalError::WrittenByEtcd(_))));
}

#[test]
fn no_flipped_bit_loses_a_write_silently() {
    let (fixture, _) = Fixture::with_entries(6);
    let segment = &fixture.segments()[0];
    let broken = segment.with_extension("wal.broken");
    let content = fs::read(segment).unwrap();
    let offsets = frame_offsets(&content);
    // Damage to the last entry's length field is treated as a torn write, as in etcd.
    let last_entry = offsets[offsets.len() - 3];
    for bit in (0..content.len() * 8).step_by(stride()) {
        let mut damaged = content.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        fs::write(segment, &damaged).unwrap();
        match fixture.open(0) {
            Err(error) => assert!(
                matches!(error, WalError::Damaged { .. }),
                "bit {bit}: {error}"
            ),
            Ok(wal) => {
                let (last, is_repaired) = (wal.last_index(), fs::remove_file(&broken).is_ok());
                assert_eq!(read_all(&wal), entries(1..last + 1, 2), "bit {bit}");
                assert_eq!(wal.hard_state(), state(2, 1, 0), "bit {bit}");
                assert!(
                    last == 6 || (last == 5 && is_repaired && bit / 64 == last_entry / 8),
                    "bit {bit}"
                );
            }
        }
    }
}

#[test]
fn a_zeroed_sector_before_later_writes_is_refused() {
    let (fixture, _) = Fixture::with_entries(85);
    for segment in fixture.segments() {
        let content = fs::read(&segment).unwrap();
        let offsets = frame_offsets(&content);
        for start in (0..offsets[offsets.len() - 1] - 1024).step_by(512) {
            let mut damaged = content.clone();
            damaged[start..start + 512].fill(0);
            let frame = offsets.iter().rfind(|offset| **offset <= start);
            assert_eq!(Some(&fixture.refusal(&segment, &damaged)), frame);
        }
        fs::write(segment, content).unwrap();
    }
}

#[test]
fn the_first_write_of_a_segment_cannot_be_torn() {
    let (fixture, wal) = Fixture::with_entries(0);
    wal.persist(None, &entries(1..100, 2), None).unwrap();
    wal.persist(None, &entries(100..200, 2), None).unwrap();
    let segment = &fixture.segments()[1];
    let mut content = fs::read(segment).unwrap();
    content[512..1024].fill(0);
    fixture.refusal(segment, &content);
}

#[test]
fn a_truncated_last_segment_keeps_its_complete_writes() {
    let (fixture, _) = Fixture::with_entries(3);
    let segment = &fixture.segments()[0];
    let content = fs::read(segment).unwrap();
    // The header has four records, and each write has two.
    let write_ends: Vec<_> = frame_offsets(&content)
        .into_iter()
        .skip(4)
        .step_by(2)
        .collect();
    for size in 0..content.len() {
        let Some(complete) = write_ends.iter().rposition(|end| *end <= size) else {
            fixture.refusal(segment, &content[..size]);
            continue;
        };
        fs::write(segment, &content[..size]).unwrap();
        let (wal, next) = (fixture.open(0).unwrap(), complete as u64 + 1);
        assert_eq!(wal.last_index(), next - 1);
        wal.persist(None, &entries(next..9, 2), None).unwrap();
        drop(wal);
        assert_eq!(read_all(&fixture.open(0).unwrap()), entries(1..9, 2));
    }
}

#[test]
fn a_truncated_or_missing_earlier_segment_is_refused() {
    let (fixture, _) = Fixture::with_entries(200);
    let segments = fixture.segments();
    let content = fs::read(&segments[1]).unwrap();
    let frame = frame_offsets(&content)[9];
    assert_eq!(fixture.refusal(&segments[1], &content[..frame + 20]), frame);
    fs::write(&segments[1], &content[..frame]).unwrap();
    assert!(matches!(fixture.open(0), Err(WalError::Damaged { path, .. }) if path == segments[2]));
    for missing in [1, 0] {
        fs::remove_file(&segments[missing]).unwrap();
        assert!(
            matches!(fixture.open(0), Err(WalError::MissingSegment(next)) if next == segments[2])
        );
        assert_eq!(
            fixture.open(150).unwrap().last_index(),
            200,
            "it is not needed"
        );
    }
}

#[test]
fn a_copy_that_the_writer_overtook_can_be_opened() {
    let (fixture, _) = Fixture::with_entries(30);
    let segment = &fixture.segments()[0];
    let mut content = fs::read(segment).unwrap();
    let after_third_write = frame_offsets(&content)[10];
    content[after_third_write..1024].fill(0);
    fs::write(segment, &content).unwrap();
    assert_eq!(read_all(&fixture.open(0).unwrap()), entries(1..4, 2));
    assert_eq!(
        fs::read(segment.with_extension("wal.broken")).unwrap(),
        content
    );
}

#[test]
fn damage_after_the_start_is_found_by_a_read() {
    let (fixture, wal) = Fixture::with_entries(3);
    let segment = &fixture.segments()[0];
    let mut content = fs::read(segment).unwrap();
    let second_entry = frame_offsets(&content)[6];
    content[second_entry + 30] ^= 1;
    fs::write(segment, content).unwrap();
    let error = wal.read(1, 4, u64::MAX).unwrap_err().to_string();
    assert!(
        error.contains(&format!("damaged at byte {second_entry}: crc mismatch")),
        "{error}"
    );
}

#[test]
fn a_write_that_would_damage_the_log_is_not_made() {
    let at = |index| Some(LogId { index, term: 3 });
    for (case, snapshot, written, term) in [
        ("a lower term", None, entries(11..12, 1), 1),
        ("a gap", None, entries(12..13, 3), 3),
        ("a committed entry", None, entries(5..12, 3), 3),
        ("an old snapshot", at(4), entries(5..6, 3), 3),
        ("a gap after a snapshot", at(20), entries(22..23, 3), 3),
    ] {
        let (fixture, wal) = Fixture::with_entries(10);
        wal.persist(None, &[], Some(state(2, 1, 5))).unwrap();
        let write = move || wal.persist(snapshot, &written, Some(state(term, 1, 5)));
        assert!(std::thread::spawn(write).join().is_err(), "{case}");
        let wal = fixture.open(0).unwrap();
        assert_eq!(read_all(&wal), entries(1..11, 2), "{case}");
        assert_eq!(wal.hard_state(), state(2, 1, 5), "{case}");
    }
}

#[test]
fn an_original_log_is_refused_after_every_truncation_and_every_hole() {
    let (fixture, wal) = Fixture::with_entries(70);
    drop(wal);
    let last = fixture.segments().pop().unwrap();
    let content = fs::read(&last).unwrap();
    let offsets = frame_offsets(&content);
    let opens = |losses| Wal::open(&fixture.settings, 1, 0, 0, losses).is_ok();
    assert!(opens(Losses::Refused));
    for length in 0..=offsets[offsets.len() - 1] {
        fs::write(&last, &content[..length]).unwrap();
        assert!(!opens(Losses::Refused), "cut at {length}");
    }
    for &offset in offsets.iter().take_while(|offset| **offset < 1024) {
        let mut holed = content.clone();
        holed[offset..(offset + 1).next_multiple_of(512)].fill(0);
        fs::write(&last, holed).unwrap();
        assert!(!opens(Losses::Refused), "hole at {offset}");
    }
    fs::remove_file(last).unwrap();
    assert!(!opens(Losses::Refused) && opens(Losses::Accepted));
}

#[test]
fn an_open_log_finds_damage_and_leaves_it_behind() {
    let damages: [fn(&Path) -> std::io::Result<()>; 4] = [
        |path| {
            let mut content = fs::read(path)?;
            let later_record = frame_offsets(&content)[9];
            content[later_record + 20] ^= 1;
            fs::write(path, content)
        },
        |path| fs::remove_file(path),
        |path| fs::write(path, &fs::read(path)?[..256]),
        |path| fs::write(path, [&[1; 8], &fs::read(path)?[8..]].concat()),
    ];
    for (damage, position) in damages.into_iter().flat_map(|it| [(it, 0), (it, 1)]) {
        let (fixture, wal) = Fixture::with_entries(70);
        wal.keep_segments(9);
        wal.verify().unwrap();
        assert_eq!((wal.damage(), fixture.segments().len()), (None, 2));
        damage(&fixture.segments()[position]).unwrap();
        let finding = wal.next_finding();
        wal.verify().unwrap();
        assert!(futures_util::FutureExt::now_or_never(finding).is_some());
        wal.persist(None, &entries(71..73, 2), None).unwrap();
        assert!(wal.damage().is_some());
        wal.trim(71);
        wal.recycle_all_but(9).unwrap();
        assert_eq!(wal.damage(), None);
        drop(wal);
        let wal = Wal::open(&fixture.settings, 1, 71, 99, Losses::Refused)
            .unwrap()
            .unwrap();
        assert_eq!(
            (wal.hard_state(), read_all(&wal)),
            (state(2, 1, 0), entries(72..73, 2))
        );
    }
}

#[test]
fn damage_to_a_segment_that_only_the_archive_wants_does_not_cost_the_log() {
    const LAST: u64 = 400;
    let (fixture, _) = Fixture::with_entries(LAST);
    let segments = fixture.segments();
    assert!(segments.len() > 5, "a start reads the last five anyway");
    fs::write(&segments[0], "damaged").unwrap();

    let history = LogHistory {
        entries: LAST,
        segments: segments.len(),
    };
    let log = Wal::open(&fixture.settings, 1, LAST, history, Losses::Refused);
    assert_eq!(log.unwrap().unwrap().last_index(), LAST);
}

#[test]
fn etcds_log_may_continue_after_a_gap_only_at_a_snapshot() {
    let read = |snapshot_index| {
        let mut encoder = Encoder::default();
        encoder.segment_header(&OWNER);
        for entry in entries(1..4, 2) {
            encoder.entry(&entry);
        }
        encoder.snapshot((snapshot_index, 2).into(), None);
        for entry in entries(21..23, 2) {
            encoder.entry(&entry);
        }
        encoder.state(&state(2, 1, 22));

        let (fixture, _) = Fixture::with_entries(0);
        fs::write(&fixture.segments()[0], encoder.buffer).unwrap();
        let reader = WalReader::open(fixture.settings.dir.path()).unwrap();
        reader.read(1)
    };

    assert_eq!(read(20).unwrap().entries, entries(21..23, 2));
    assert!(matches!(read(19), Err(WalError::Damaged { .. })));
}

#[test]
fn the_log_of_another_member_is_not_salvaged() {
    let (fixture, _) = Fixture::with_entries(3);
    let dir = fixture.settings.dir.path();
    let remains = LogRemains::read(dir, Some(OWNER.member_id + 1), LogId::default());
    assert!(matches!(remains, Err(WalError::OtherMember { .. })));
}
