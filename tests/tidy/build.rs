//! Checks that the build depends neither on the caller's protoc nor on the pages, and that it imposes
//! nothing on a program that embeds stele.

use std::os::unix::fs::symlink;

use crate::Findings;
use crate::child::Command;
use crate::source::read_below;

/// The crates that `cargo update` must not change unnoticed: name, version and reason.
const PINNED: [(&str, &str, &str); 3] = [
    (
        "idna_adapter",
        "1.0.0",
        "it leaves the 20 crates for Unicode host names out of `url`",
    ),
    (
        "librocksdb-sys",
        "0.19.0+11.8.1",
        "stele reads private formats of RocksDB; docs/internals/own-code.md has the list",
    ),
    (
        "raft",
        "0.7.0",
        "the replica sets its inner state; docs/internals/replication.md has the list",
    ),
];

#[test]
fn only_the_lock_file_pins_versions() {
    assert!(!include_str!("../../Cargo.toml").contains("\"="));
    for (name, version, reason) in PINNED {
        let entry = format!("name = \"{name}\"\nversion = \"{version}\"");
        assert!(
            include_str!("../../Cargo.lock").contains(&entry),
            "run `cargo update {name} --precise {version}`, because {reason}"
        );
    }
}

/// jemalloc would replace `malloc` in the tests of a program that embeds stele.
#[test]
fn only_stele_itself_depends_on_jemalloc() {
    let output = Command::new(env!("CARGO"))
        .args([
            "tree",
            "--locked",
            "--offline",
            "--no-default-features",
            "--edges=normal",
        ])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .unwrap();
    let crates = String::from_utf8_lossy(&output.stdout);
    assert!(crates.contains("librocksdb-sys"), "{output:?}");
    assert!(!crates.contains("jemalloc"));
}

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
