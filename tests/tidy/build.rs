//! Checks that the build does not depend on the caller's protoc.

use std::os::unix::fs::symlink;

use crate::child::Command;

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
