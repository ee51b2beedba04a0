//! Sizes of prefixes, children and quotas.

use super::model::Model;
use super::{Fixture, bytes};
use crate::proto::space::ChildrenRequest;
use crate::state::mvcc::Store;

/// Compares the store with the model. [`super::random`] calls this after every step.
pub(super) fn check(store: &Store, model: &Model) {
    let usage = |prefix: &[u8]| model.usage(|key| key.starts_with(prefix));
    for prefix in [&b""[..], b"\0", b"a", b"a\xff", b"bab", b"\xff"] {
        assert_eq!(store.usage(prefix), Ok(usage(prefix)), "{prefix:?}");
        if let Some(quick) = store.measure_if_quick(prefix).unwrap() {
            assert_eq!(quick.usage, Some(usage(prefix)), "{prefix:?}");
        }
    }
    for status in store.quotas() {
        let expected = usage(&status.quota.unwrap().prefix);
        assert_eq!((status.keys, status.bytes), (expected.keys, expected.bytes));
    }
    for (prefix, separator, include_deleted) in [("", "a", true), ("a", "\0", false)] {
        let mut request = ChildrenRequest {
            prefix: bytes(prefix),
            separator: bytes(separator),
            limit: 7,
            include_deleted,
            ..ChildrenRequest::default()
        };
        let mut unlisted = usage(&request.prefix);
        loop {
            let page = store.children(&request).unwrap();
            assert!(page.children.len() <= 7);
            for child in page.children {
                let expected = match child.is_prefix {
                    true => usage(&child.key),
                    false => model.usage(|key| key == child.key),
                };
                assert_eq!(child.usage, Some(expected), "{child:?}");
                assert!(expected.keys > 0 || include_deleted && expected.history_bytes > 0);
                unlisted.bytes -= expected.bytes;
                unlisted.history_bytes -= expected.history_bytes;
            }
            request.start = page.next;
            if request.start.is_empty() {
                break;
            }
        }
        assert_eq!(unlisted.bytes, 0);
        assert!(unlisted.history_bytes == 0 || !include_deleted);
    }
}

#[test]
fn sizes_are_exact_during_commits_and_compactions() {
    let mut fixture = Fixture::new();
    for key in 0..20 {
        fixture.put(&format!("a/{key:02}"), "");
    }
    let (store, first) = (fixture.store.clone(), fixture.store.revision());
    // Each revision adds one byte and one old version.
    let writing = std::thread::spawn(move || {
        for put in 0..1000 {
            fixture.put(&format!("a/{:02}", put % 20), &"v".repeat(put / 20 + 1));
            fixture.writer.merge_step(5).unwrap();
            if put % 150 == 149 {
                fixture.compact(fixture.store.revision() - 77);
            }
        }
        fixture
    });
    let mut is_running = true;
    while is_running {
        is_running = !writing.is_finished();
        let response = store.measure(b"a/").unwrap();
        let (revision, usage) = (response.header.unwrap().revision, response.usage.unwrap());
        assert_eq!((usage.keys, usage.bytes), (20, 80 + revision - first));
        let oldest = response.compact_revision.max(first);
        assert_eq!(usage.history_versions, revision - oldest);
    }
    drop(store);
    writing.join().unwrap();
}

#[test]
fn a_query_is_not_quick_until_the_segments_are_merged() {
    let mut fixture = Fixture::new();
    for _ in 0..50 {
        fixture.put("a", "");
    }
    assert_eq!(fixture.store.measure_if_quick(b"a"), Ok(None));
    while fixture.writer.can_merge() {
        fixture.writer.merge_step(5).unwrap();
    }
    let quick = fixture.store.measure_if_quick(b"a").unwrap();
    assert_eq!(quick.unwrap().usage.unwrap().history_versions, 49);
}
