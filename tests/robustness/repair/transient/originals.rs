//! Checks that a member still has the store and the log from before a fault, in place or set aside.
//!
//! A sound member changes both, so equal files would be too much to ask. A log only grows: a round
//! writes too little for a trim or a raft snapshot. A store merges its files, so its folder gets a
//! tag, which a fetched or restored store lacks.

use std::fs;
use std::path::PathBuf;

use super::disks::Disks;
use crate::repair::files::{self, CURRENT, SEGMENT};
use crate::repair::keys::{IN_BLOBS, IN_TABLES};

const TAG: &str = "original";

pub struct Originals {
    /// The written part of the newest segment.
    log: Vec<u8>,
}

impl Originals {
    /// The member must be stopped.
    pub fn record(disks: &Disks) -> Originals {
        let stores = of_kind(disks, CURRENT);
        assert!(!stores.is_empty(), "there is no store");
        for current in stores {
            fs::write(current.with_file_name(TAG), "").unwrap();
        }
        let segment = of_kind(disks, SEGMENT).pop().expect("there is a log");
        let mut log = fs::read(segment).unwrap();
        let last = log.iter().rposition(|byte| *byte != 0);
        log.truncate(last.expect("a segment has a header") + 1);
        Originals { log }
    }

    /// The member must be stopped.
    pub fn assert_log_kept(&self, disks: &Disks) {
        let all = disks.files();
        let continues_log = |path: &PathBuf| fs::read(path).unwrap().starts_with(&self.log);
        let has_log = of_kind(disks, SEGMENT).iter().any(continues_log);
        assert!(has_log, "the log was deleted or overwritten: {all:?}");
    }

    /// The member must be stopped.
    pub fn assert_store_kept(&self, disks: &Disks) {
        let all = disks.files();
        let mut store = Vec::new();
        for tag in of_kind(disks, TAG) {
            for path in files::below(tag.parent().unwrap()) {
                store.extend(fs::read(path).unwrap());
            }
        }
        for keys in [IN_TABLES, IN_BLOBS] {
            let value = keys.value(keys.middle());
            let has_value = files::find(&store, &value).next().is_some();
            assert!(has_value, "the store was deleted or overwritten: {all:?}");
        }
    }
}

fn of_kind(disks: &Disks, kind: &str) -> Vec<PathBuf> {
    let mut paths = disks.files();
    paths.retain(|path| files::kind(path) == kind);
    paths
}
