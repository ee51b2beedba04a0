//! Replays recorded histories and compares HashKV with the hashes that etcd returned.

use super::{Fixture, delete, put};
use crate::state::mvcc::Staged;

const RECORDED: &str = include_str!("hash_kv.txt");

#[test]
fn hashes_are_those_that_etcd_gave() {
    let mut fixture = Fixture::new();
    let mut hashes = 0;
    for (number, line) in (1..).zip(RECORDED.lines()) {
        let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
        match verb {
            "#" => {}
            "new" => fixture = Fixture::new(),
            "txn" => fixture.command(|staged| rest.split(" ; ").for_each(|it| apply(staged, it))),
            "compact" => fixture.compact(rest.parse().unwrap()),
            "hash" => {
                let (revision, expected) = rest.split_once(" = ").unwrap();
                let got = fixture.store.hash_kv(revision.parse().unwrap()).unwrap();
                assert_eq!(
                    got.hash,
                    expected.parse::<u32>().unwrap(),
                    "line {number}: {line}"
                );
                hashes += 1;
            }
            _ => panic!("line {number}: {line}"),
        }
    }
    assert!(hashes > 20, "the recording has {hashes} hashes");
}

fn apply(staged: &mut Staged<'_>, change: &str) {
    let words: Vec<_> = change
        .split(' ')
        .map(|word| word.trim_matches('"'))
        .collect();
    match words[..] {
        ["put", key, value] => put(staged, key, value),
        ["del", key, "-"] => delete(staged, key, ""),
        ["del", key, end] => delete(staged, key, end),
        _ => panic!("{change}"),
    }
}
