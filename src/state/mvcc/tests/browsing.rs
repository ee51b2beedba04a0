//! Reads a key's versions and the changed keys page by page, and compares the results with a list
//! of all changes.

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::Fixture;
use crate::state::mvcc::{KeyRange, ReadError};

const COMPACTED: i64 = 40;

/// Returns a store and its changes: the revision, the key, and whether it was deleted.
fn random_history() -> (Fixture, Vec<(i64, String, bool)>) {
    let (mut fixture, mut rng) = (Fixture::new(), StdRng::seed_from_u64(1));
    let (mut live, mut changes) = (BTreeSet::new(), Vec::new());
    for revision in 2..=150 {
        let key = rng.random_range('a'..='z').to_string();
        let is_deletion = rng.random() && live.remove(&key);
        if is_deletion {
            fixture.delete(&key, "");
        } else {
            fixture.put(&key, "value");
            live.insert(key.clone());
        }
        changes.push((revision, key, is_deletion));
    }
    fixture.compact(COMPACTED);
    (fixture, changes)
}

#[test]
fn pages_of_versions_list_every_kept_change_once() {
    let (fixture, changes) = random_history();
    let view = fixture.store.view().unwrap();
    for key in ('a'..='z').map(String::from) {
        let own = changes.iter().rev().filter(|change| change.1 == key);
        let own = own.map(|&(revision, _, is_deletion)| (revision, is_deletion));
        let (mut expected, older): (Vec<_>, Vec<_>) = own.partition(|it| it.0 > COMPACTED);
        expected.extend(older.first().filter(|(_, is_deletion)| !is_deletion));

        let (mut found, mut next) = (Vec::new(), Some(0));
        while let Some(start) = next {
            let page = view.versions(key.as_bytes(), start, 2).unwrap();
            assert!(page.versions.len() <= 3);
            found.extend(page.versions.iter().map(|it| (it.revision, it.is_deletion)));
            next = Some(page.next).filter(|&next| next > 0);
        }
        assert_eq!(found, expected, "{key}");
    }
}

#[test]
fn pages_of_candidates_contain_every_changed_key_once() {
    let (fixture, changes) = random_history();
    let view = fixture.store.view().unwrap();
    for from in COMPACTED..=150 {
        for (distance, end, limit) in [(3, "\0", 1), (3, "t", 9), (20, "t", 2), (150, "\0", 9)] {
            let (to, end) = ((from + distance).min(150), end.as_bytes());
            let (mut found, mut next, mut pages) = (Vec::new(), Some(b"c".to_vec()), 0);
            while let Some(start) = next {
                let page = view.change_candidates(&KeyRange::new(&start, end), from, to, limit);
                let page = page.unwrap();
                assert!(page.keys.len() <= limit);
                found.extend(page.keys);
                (next, pages) = (page.next, pages + 1);
            }
            let changed_until = |to| -> BTreeSet<Vec<u8>> {
                let changes = changes.iter().filter(|it| from < it.0 && it.0 <= to);
                let keys = changes.map(|(_, key, _)| key.clone().into_bytes());
                keys.filter(|key| KeyRange::new(b"c", end).contains(key))
                    .collect()
            };
            assert!(found.is_sorted_by(|a, b| a < b));
            let found = BTreeSet::from_iter(found);
            assert!(found.is_superset(&changed_until(to)), "{from} to {to}");
            assert!(found.is_subset(&changed_until(150)), "{from} to {to}");
            if distance < limit as i64 {
                assert_eq!(pages, 1, "close revisions are read from the log");
            }
        }
    }
    let between = |from, to| view.change_candidates(&KeyRange::all(), from, to, 1);
    assert!(matches!(
        between(COMPACTED - 1, 150),
        Err(ReadError::Compacted)
    ));
    assert!(matches!(between(150, 151), Err(ReadError::FutureRevision)));
}

#[test]
fn pages_of_recent_changes_list_every_kept_revision_of_a_range_once() {
    let (fixture, changes) = random_history();
    let view = fixture.store.view().unwrap();
    let range = KeyRange::new(b"c", b"p");

    let mut expected = Vec::new();
    for (revision, key, is_deletion) in changes.into_iter().rev() {
        if revision > COMPACTED && range.contains(key.as_bytes()) {
            let deleted = u64::from(is_deletion);
            expected.push((revision, key.into_bytes(), 1 - deleted, deleted));
        }
    }

    let mut found = Vec::new();
    let mut next = Some(0);
    while let Some(start) = next {
        let page = view.recent_changes(&range, start, 3).unwrap();
        assert!(page.revisions.len() <= 3);
        for each in page.revisions {
            found.push((
                each.revision,
                each.first_key.to_vec(),
                each.put,
                each.deleted,
            ));
        }
        next = Some(page.next).filter(|&next| next > 0);
    }
    assert_eq!(found, expected);
}
