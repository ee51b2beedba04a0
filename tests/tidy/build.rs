//! Checks that the build depends neither on the caller's protoc nor on the pages.

use std::os::unix::fs::symlink;

use crate::Findings;
use crate::child::Command;
use crate::source::read_below;

#[test]
fn no_page_is_compiled_in() {
    let mut wrong = Findings::default();
    for source in ["src", "tests"].into_iter().flat_map(read_below) {
        for (number, line) in (1..).zip(source.text.lines()) {
            if line.contains("include_str!(") && line.contains(".md\"") {
                wrong.add(&source, number, "read the page when the test runs");
            }
        }
    }
    wrong.assert_none();
}

#[test]
fn cargo_does_not_get_the_callers_protoc() {
    let folder = tempfile::tempdir().unwrap();
    symlink("/bin/bash", folder.path().join("cargo")).unwrap();
    let output = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/cargo.sh"))
        .args(["-c", "echo ${PROTOC-unset}"])
        .env("PATH", format!("{}:/usr/bin:/bin", folder.path().display()))
        .env("ROCKSDB_LIB_DIR", folder.path())
        .env("PROTOC", "protoc-35")
        .output()
        .unwrap();
    assert_eq!(output.stdout, b"unset\n", "{output:?}");
}
