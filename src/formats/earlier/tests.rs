//! Loads the samples of the first entry format, and tests whose log of raft-engine is converted.

use std::path::Path;

use bytes::Bytes;

use super::raft_engine::OldFiles;
use crate::formats::wal::tests::OWNER;
use crate::formats::wal::{Entry, EntryType, Metadata, WalError, WalSettings};

/// The stored entries in the first format, with their names.
pub(crate) fn first_format_entries() -> Vec<(&'static str, Entry)> {
    let table = include_str!("../../../tests/data/first-format.tsv");
    let mut entries = Vec::new();
    for row in table.lines().filter(|row| !row.starts_with('#')) {
        let [name, entry_type, context, data] = Vec::from_iter(row.split('\t'))[..] else {
            panic!("not four columns: {row}");
        };
        let entry_type = match entry_type {
            "conf" => EntryType::EntryConfChange,
            _ => EntryType::EntryNormal,
        };
        let entry = Entry {
            entry_type,
            context: from_hex(context),
            data: from_hex(data),
            ..Entry::default()
        };
        entries.push((name, entry));
    }
    entries
}

pub(crate) fn first_format_entry(name: &str) -> Entry {
    let mut entries = first_format_entries().into_iter();
    entries.find(|(each, _)| *each == name).expect(name).1
}

fn from_hex(text: &str) -> Bytes {
    let starts = (0..text.len()).step_by(2);
    starts
        .map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap())
        .collect()
}

#[test]
fn a_log_of_raft_engine_is_converted_only_for_its_own_store() {
    const BASE_INDEX: u64 = 300;
    let dir = tempfile::tempdir().unwrap();
    let recorded = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/raft-engine");
    crate::state::storage::copy_dir(&recorded, dir.path());
    let settings = WalSettings::on_disk(dir.path());
    let old = OldFiles::find(&*settings.dir).unwrap();

    let stranger = Metadata {
        member_id: OWNER.member_id + 1,
        ..OWNER
    };
    let foreign = old.convert(&settings, stranger, BASE_INDEX);
    assert!(matches!(foreign, Err(WalError::OtherMember { .. })));

    let behind = old.convert(&settings, OWNER, BASE_INDEX - 1);
    assert!(matches!(behind, Err(WalError::MissingEntry { .. })));
    assert!(old.convert(&settings, OWNER, BASE_INDEX).unwrap().is_some());
}
