//! Compiles the C files of this folder with `$CC` or `cc`.

use std::path::{Path, PathBuf};

use crate::support::child::Command;

/// Returns the path of the program or library. `name` is relative to this folder.
pub fn compile(name: &str, flags: &[&str]) -> PathBuf {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/robustness");
    let source = Path::new(folder).join(name);
    let stem = source.file_stem().expect("the name of a file");
    let built = Path::new(env!("CARGO_TARGET_TMPDIR")).join(stem);
    // Build under a temporary name, because another run may be using the file.
    let unfinished = built.with_extension(std::process::id().to_string());
    let compiler = std::env::var_os("CC").unwrap_or_else(|| "cc".into());
    let result = Command::new(&compiler)
        .args(["-O2", "-Wall", "-Werror", "-o"])
        .args([&unfinished, &source])
        .args(flags)
        .output();
    let output = result.unwrap_or_else(|error| {
        panic!("{name} needs a C compiler, and {compiler:?} cannot be run: {error}")
    });
    assert!(
        output.status.success(),
        "{compiler:?} cannot compile {name}:\n{}",
        String::from_utf8_lossy(&output.stderr)
    );
    std::fs::rename(&unfinished, &built).expect("a file of ours can be renamed");
    built
}
