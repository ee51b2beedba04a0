//! Tests with random buckets: round trips, truncated files and damaged files.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

use super::read::Cursor;
use super::{BoltReader, BoltWriter, Error, Layout};
use crate::test_settings::{setting, share_of};

/// The number of cases for a test. `STELE_FUZZ_CASES` overrides it.
pub(crate) fn fuzz_cases(usual: u32) -> ProptestConfig {
    ProptestConfig::with_cases(setting("STELE_FUZZ_CASES", share_of(usual)))
}

type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

/// The bytes of a database with these buckets.
pub(crate) fn encode(buckets: &BTreeMap<Vec<u8>, Pairs>) -> Vec<u8> {
    let pass = |layout| {
        let mut writer = BoltWriter::new(Vec::new(), layout).unwrap();
        // Buckets may be written in any order.
        for (name, pairs) in buckets.iter().rev() {
            for (key, value) in pairs {
                writer.put(key, value).unwrap();
            }
            writer.end_bucket(name).unwrap();
        }
        writer.finish().unwrap()
    };
    let (_, layout) = pass(Layout::default());
    pass(layout).0
}

fn write(buckets: &BTreeMap<Vec<u8>, Pairs>) -> File {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(&encode(buckets)).unwrap();
    file
}

fn collect(mut cursor: Cursor<'_>) -> Result<Pairs, Error> {
    let mut pairs = Pairs::new();
    while let Some(entry) = cursor.next_entry()? {
        pairs.insert(entry.key.to_vec(), entry.value.to_vec());
    }
    Ok(pairs)
}

fn read(file: &File) -> Result<BTreeMap<Vec<u8>, Pairs>, Error> {
    let reader = BoltReader::open(file.try_clone().unwrap())?;
    let names = reader.names().map(<[u8]>::to_vec);
    names
        .map(|name| Ok((name.clone(), collect(reader.bucket(&name))?)))
        .collect()
}

/// Generates random buckets. Some span several pages, and some values need overflow pages.
fn any_buckets() -> impl Strategy<Value = BTreeMap<Vec<u8>, Pairs>> {
    let key = vec(any::<u8>(), 1..300);
    let value = prop_oneof![
        9 => vec(any::<u8>(), 0..400),
        1 => vec(any::<u8>(), 3000..20000),
    ];
    btree_map(vec(any::<u8>(), 1..20), btree_map(key, value, 0..200), 0..5)
}

/// Buckets that need a tree of three levels.
fn deep() -> BTreeMap<Vec<u8>, Pairs> {
    let pairs = (0..3000_u32).map(|n| {
        let mut key = vec![7; 200];
        key.extend(n.to_be_bytes());
        (key, n.to_le_bytes().repeat(30))
    });
    BTreeMap::from([
        (b"deep".to_vec(), pairs.collect()),
        (b"empty".to_vec(), Pairs::new()),
    ])
}

proptest! {
    #![proptest_config(fuzz_cases(32))]

    #[test]
    fn buckets_survive_a_round_trip(buckets in any_buckets()) {
        let file = write(&buckets);
        prop_assert_eq!(file.metadata().unwrap().len() % 4096, 0);
        prop_assert_eq!(read(&file).unwrap(), buckets);
    }

    #[test]
    fn damaged_files_cause_no_panic_or_endless_loop(
        buckets in any_buckets(),
        changes in vec((any::<prop::sample::Index>(), any::<u8>()), 1..20),
    ) {
        let file = write(&buckets);
        let len = file.metadata().unwrap().len() as usize;
        for (at, byte) in changes {
            // A random offset usually hits a value, so also damage the start of its page.
            let at = at.index(len);
            for at in [at, at / 4096 * 4096 + at % 64] {
                file.write_all_at(&[byte], at as u64).unwrap();
            }
            let _ = read(&file);
        }
    }
}

#[test]
fn trees_of_several_levels_are_read_in_order() {
    let buckets = deep();
    let file = write(&buckets);
    assert_eq!(read(&file).unwrap(), buckets);

    let reader = BoltReader::open(file).unwrap();
    assert!(collect(reader.bucket(b"missing")).unwrap().is_empty());
    let mut cursor = reader.bucket(b"deep");
    let mut file = reader.read_ahead();
    while let Some(entry) = cursor.next_entry().unwrap() {
        let pair = [entry.key, entry.value].concat();
        let bytes = file.read(entry.offset, pair.len()).unwrap();
        assert_eq!(bytes[..pair.len()], pair);
    }
}

#[test]
fn truncated_files_are_refused_at_every_page() {
    let file = write(&deep());
    let len = file.metadata().unwrap().len();
    let mut lens = Vec::from_iter((0..len).step_by(4096).chain([1, 80, 4097, len - 1]));
    lens.sort_unstable();
    // Try the longest length first, because growing the file again would fill it with zeros.
    for len in lens.into_iter().rev() {
        file.set_len(len).unwrap();
        let error = read(&file).unwrap_err();
        assert!(
            matches!(error, Error::Cut { .. } | Error::Foreign(_)),
            "{len}: {error}"
        );
    }
}

#[test]
fn cycles_between_pages_are_detected() {
    let buckets = deep();
    let file = write(&buckets);
    let pages = file.metadata().unwrap().len() / 4096;
    let mut branches = 0;
    for page in 3..pages {
        let mut head = [0; 32];
        file.read_exact_at(&mut head, page * 4096).unwrap();
        if head[8] == 1 {
            // Make the branch its own first child.
            file.write_all_at(&page.to_le_bytes(), page * 4096 + 24)
                .unwrap();
            let error = read(&file).unwrap_err();
            assert!(
                error.to_string().contains("referenced more than once"),
                "{error}"
            );
            file.write_all_at(&head, page * 4096).unwrap();
            branches += 1;
        }
    }
    assert!(branches > 2, "{branches} branches");
    assert_eq!(read(&file).unwrap(), buckets);
}

#[test]
fn other_files_are_refused() {
    let mut file = tempfile::tempfile().unwrap();
    let problem = |file: &File| read(file).expect_err("no database").to_string();
    assert!(problem(&file).starts_with("not a bbolt database"));
    file.write_all(&[b'x'; 100_000]).unwrap();
    assert!(problem(&file).contains("it has the wrong magic number"));
}

/// Simulates a torn write of one meta page.
#[test]
fn one_of_the_metas_is_enough() {
    let buckets = deep();
    for page in 0..2 {
        let file = write(&buckets);
        file.write_all_at(&[0xff; 40], page * 4096 + 20).unwrap();
        assert_eq!(read(&file).unwrap(), buckets);
    }
}

#[test]
fn keys_must_ascend() {
    let mut writer = BoltWriter::dry_run();
    writer.put(b"2", b"").unwrap();
    assert!(writer.put(b"2", b"").is_err());
    assert!(writer.put(b"1", b"").is_err());
    assert!(writer.put(b"", b"").is_err());
}
