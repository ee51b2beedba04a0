//! Tests with random buckets: round trips, truncated files and damaged files.

use super::{Cursor, Error, Reader, Writer};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufWriter, Seek as _, Write as _};
use std::os::unix::fs::FileExt as _;

/// How many damaged files a test tries, unless `STELE_FUZZ_CASES` says another number.
pub(crate) fn fuzz_cases(usual: u32) -> ProptestConfig {
    let cases = std::env::var("STELE_FUZZ_CASES").map_or(usual, |text| {
        text.parse().expect("STELE_FUZZ_CASES is a number")
    });
    ProptestConfig::with_cases(cases)
}

type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

fn write(buckets: &BTreeMap<Vec<u8>, Pairs>) -> File {
    let file = tempfile::tempfile().unwrap();
    let mut writer = Writer::new(BufWriter::new(file)).unwrap();
    // Buckets may be written in any order.
    for (name, pairs) in buckets.iter().rev() {
        writer.bucket(name).unwrap();
        for (key, value) in pairs {
            writer.put(key, value).unwrap();
        }
    }
    writer.finish().unwrap().into_inner().unwrap()
}

fn collect(mut cursor: Cursor<'_>) -> Result<Pairs, Error> {
    let mut pairs = Pairs::new();
    while let Some(entry) = cursor.next_entry()? {
        pairs.insert(entry.key.to_vec(), entry.value.to_vec());
    }
    Ok(pairs)
}

fn read(file: &File) -> Result<BTreeMap<Vec<u8>, Pairs>, Error> {
    let reader = Reader::open(file.try_clone().unwrap())?;
    let names = reader.names().map(<[u8]>::to_vec);
    names
        .map(|name| Ok((name.clone(), collect(reader.bucket(&name))?)))
        .collect()
}

/// Includes buckets of several pages, and values that need overflow pages.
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
    fn what_was_written_is_read(buckets in any_buckets()) {
        let file = write(&buckets);
        prop_assert_eq!(file.metadata().unwrap().len() % 4096, 0);
        prop_assert_eq!(read(&file).unwrap(), buckets);
    }

    /// Reading a damaged file must terminate without a panic.
    #[test]
    fn damaged_files_end(
        buckets in any_buckets(),
        changes in vec((any::<prop::sample::Index>(), any::<u8>()), 1..20),
    ) {
        let file = write(&buckets);
        let len = file.metadata().unwrap().len() as usize;
        for (at, byte) in changes {
            // Most bytes are values, so also damage the structure at the start of the page.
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

    let reader = Reader::open(file).unwrap();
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
fn cut_files_are_refused_at_every_page() {
    let file = write(&deep());
    let len = file.metadata().unwrap().len();
    for len in (0..len).step_by(4096).chain([1, 80, 4097, len - 1]) {
        file.set_len(len).unwrap();
        let error = read(&file).expect_err("a cut file");
        assert!(
            matches!(error, Error::Cut { .. } | Error::Foreign(_)),
            "{len}: {error}"
        );
    }
}

#[test]
fn circles_end() {
    let buckets = deep();
    let file = write(&buckets);
    let reader = Reader::open(file.try_clone().unwrap()).unwrap();
    let pages = reader.byte_size() / 4096;
    let mut circles = 0;
    for page in 3..pages {
        let mut head = [0; 32];
        file.read_exact_at(&mut head, page * 4096).unwrap();
        if head[8] == 1 {
            // Make the branch its own first child.
            file.write_all_at(&page.to_le_bytes(), page * 4096 + 24)
                .unwrap();
            let error = read(&file).expect_err("a circle");
            assert!(error.to_string().contains("comes back to it"), "{error}");
            file.write_all_at(&head, page * 4096).unwrap();
            circles += 1;
        }
    }
    assert!(circles > 2, "{circles} branches");
    assert_eq!(read(&file).unwrap(), buckets);
}

#[test]
fn other_files_are_refused() {
    let mut file = tempfile::tempfile().unwrap();
    let problem = |file: &File| read(file).expect_err("no database").to_string();
    assert!(problem(&file).starts_with("not a bbolt database"));
    file.write_all(&[b'x'; 100_000]).unwrap();
    assert!(problem(&file).contains("it does not begin as one"));
}

/// Simulates a torn write of one meta page.
#[test]
fn one_of_the_metas_is_enough() {
    let buckets = deep();
    for page in 0..2 {
        let mut file = write(&buckets);
        file.write_all_at(&[0xff; 40], page * 4096 + 20).unwrap();
        assert_eq!(read(&file).unwrap(), buckets);
        file.rewind().unwrap();
    }
}

#[test]
fn keys_must_ascend() {
    let mut writer = Writer::new(tempfile::tempfile().unwrap()).unwrap();
    writer.bucket(b"b").unwrap();
    writer.put(b"2", b"").unwrap();
    assert!(writer.put(b"2", b"").is_err());
    assert!(writer.put(b"1", b"").is_err());
    assert!(writer.put(b"", b"").is_err());
}
