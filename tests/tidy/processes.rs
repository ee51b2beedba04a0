//! Checks that tests and benchmarks start processes only through `tests/support/child.rs`.

use crate::Findings;
use crate::source::{Source, read_below};

/// The files in `tests` that may use the standard library's `Command`.
const EXEMPT: &[&str] = &["support/child.rs"];

#[test]
fn tests_start_processes_in_one_way() {
    let mut wrong = Findings::default();
    for source in ["tests", "benches"].into_iter().flat_map(read_below) {
        if EXEMPT.contains(&source.path.as_str()) {
            continue;
        }
        for line in lines_with_std_command(&source) {
            wrong.add(&source, line, "use support::child::Command");
        }
    }
    wrong.assert_none();
}

#[test]
fn imports_and_paths_of_the_command_are_found() {
    for (code, is_found) in [
        ("use std::process::{Child, Command};", true),
        ("fn f() { std::process::Command::new(x); }", true),
        ("use std::os::unix::process::CommandExt;", false),
        ("use crate::support::child::Command;", false),
    ] {
        let source = Source::new("tests", "it/a.rs".to_owned(), code.to_owned());
        let lines = lines_with_std_command(&source);
        assert_eq!(lines.contains(&1), is_found, "{code}");
    }
}

fn lines_with_std_command(source: &Source) -> Vec<usize> {
    let mut lines = Vec::new();
    for import in source.absolute_imports() {
        if import.path.ends_with("::process::Command") {
            lines.push(import.line);
        }
    }
    for (line, code) in source.code_lines() {
        if code.contains("process::Command::") {
            lines.push(line);
        }
    }
    lines
}
