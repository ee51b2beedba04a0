//! Checks the project's rules that the compiler and clippy cannot check: imports, crates,
//! determinism, file lengths and names. Each rule is a table and a test.
//!
//! `imports.rs` has the layers and the allowed imports. `source.rs` removes comments, strings and
//! unit tests from the files, `citations.rs` checks references in comments and docs, and
//! `manual.rs` the links between pages.

mod build;
#[path = "../support/child.rs"]
#[allow(dead_code, unreachable_pub, reason = "other tests share the file")]
mod child;
mod citations;
mod cycles;
mod ignored;
mod imports;
mod manual;
mod ports;
mod processes;
mod source;
#[path = "../support/statements.rs"]
#[allow(unreachable_pub, reason = "other test binaries share the file")]
mod statements;

use std::collections::HashMap;
use std::fmt::{Display, Write as _};
use std::path::{Path, PathBuf};

use source::{Source, read_all_sources, read_sources};

/// Files whose results must depend on nothing but their input: the same
/// entries give the same state on every member.
const DETERMINISTIC: &[&str] = &[
    "formats/earlier/first_format.rs",
    "formats/entries",
    "state/machine",
    "state/mvcc",
    "state/lease/table.rs",
    "state/auth/check.rs",
    "state/auth/etcd_tree.rs",
    "state/auth/go_sort.rs",
    "state/auth/permission.rs",
    "state/auth/range.rs",
    "state/auth/table",
];

/// Names that deterministic files must not use, each with advice on what to use instead.
const NONDETERMINISM: &[(&str, &str)] = &[
    (
        "Instant",
        "a clock: let the caller decide by time and propose a command",
    ),
    (
        "SystemTime",
        "a clock: let the caller decide by time and propose a command",
    ),
    (
        "rand",
        "randomness: draw the number before proposing and put it into the command",
    ),
    ("RandomState", "an order that differs from run to run"),
    ("tokio", "the runtime: return values, let consensus drive"),
    (
        "thread",
        "a thread of one's own: offer a step that consensus calls",
    ),
    ("env", "the environment: take it as settings"),
];

/// Meaningless words, which are not allowed in any part of a name.
const NO_NAMES: &[&str] = &[
    "Manager", "Handler", "Helper", "Impl", "Utils", "Util", "Common", "Misc",
];

/// Meaningless module names.
const NO_MODULES: &[&str] = &[
    "utils", "util", "common", "helpers", "helper", "misc", "manager", "types",
];

/// Names that several types may have. By convention, callers qualify them, as in `bolt::Error`.
const REPEATABLE_NAMES: &[&str] = &["Error", "Result"];

/// The maximum length of a file, without its unit tests.
const MAX_LINES: usize = 600;

/// Benchmark files have a lower limit, because users read them to interpret the results.
const MAX_LINES_OF_BENCHES: usize = 400;

const MAX_LINES_OF_MAIN: usize = 60;

/// The most modules in one folder of `src`. A longer list no longer shows a structure.
const MAX_ENTRIES: usize = 20;

#[test]
fn folders_have_few_entries() {
    let mut folders = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("src")];
    while let Some(folder) = folders.pop() {
        let entries = citations::entries(&folder);
        let is_module = |path: &&PathBuf| path.extension().is_none_or(|it| it == "rs");
        let (count, name) = (entries.iter().filter(is_module).count(), folder.display());
        assert!(
            count <= MAX_ENTRIES,
            "{name} has {count} entries: group them by subject"
        );
        folders.extend(entries.into_iter().filter(|path| path.is_dir()));
    }
}

#[test]
fn the_state_machine_is_deterministic() {
    let mut wrong = Findings::default();
    for source in read_sources() {
        if !DETERMINISTIC.iter().any(|place| source.is_in(place)) {
            continue;
        }
        for (word, instead) in NONDETERMINISM {
            for line in source.lines_with_path_segment(word) {
                wrong.add(&source, line, format!("{word} is {instead}"));
            }
        }
    }
    wrong.assert_none();
}

#[test]
fn consensus_does_not_know_what_a_command_means() {
    let mut wrong = Findings::default();
    for source in read_sources() {
        for (line, code) in source.code_lines() {
            if source.is_in("cluster/consensus") && code.contains("Body::") {
                wrong.add(
                    &source,
                    line,
                    "only `machine` and `entries` tell commands apart",
                );
            }
        }
    }
    wrong.assert_none();
}

#[test]
fn only_an_injected_overload_has_no_reason() {
    let mut wrong = Findings::default();
    for source in read_sources() {
        for (line, code) in source.code_lines() {
            if !source.is_in("api/rpc/faults") && code.contains("status::TOO_MANY_REQUESTS") {
                wrong.add(
                    &source,
                    line,
                    "call `limits::refuse`, which reports the reason",
                );
            }
        }
    }
    wrong.assert_none();
}

#[test]
fn files_have_a_module_comment_and_are_short() {
    let mut wrong = Findings::default();
    for source in read_all_sources() {
        if !source.text.starts_with("//! ") {
            wrong.add(&source, 1, "add a module comment (//!)");
        }
        let lines = source.lines_without_tests();
        let limit = match source.root {
            "benches" => MAX_LINES_OF_BENCHES,
            _ => MAX_LINES,
        };
        if lines > limit {
            wrong.add(
                &source,
                lines,
                format!("{lines} lines: split where the interface is small"),
            );
        }
        if source.path == "main.rs" && lines > MAX_LINES_OF_MAIN {
            wrong.add(&source, lines, "move code out of main.rs");
        }
    }
    wrong.assert_none();
}

#[test]
fn nothing_is_left_undone() {
    let mut wrong = Findings::default();
    for source in read_all_sources() {
        for (line, text) in source.code_lines() {
            for unfinished in ["todo!(", "unimplemented!("] {
                if text.contains(unfinished) {
                    wrong.add(&source, line, format!("{unfinished}) is left"));
                }
            }
        }
        for (index, text) in source.text.lines().enumerate() {
            for mark in ["TODO", "FIXME", "XXX", "HACK"] {
                if source::has_word(text, mark) {
                    wrong.add(
                        &source,
                        index + 1,
                        format!("{mark} is left: do it, or write down why not"),
                    );
                }
            }
        }
    }
    wrong.assert_none();
}

#[test]
fn names_are_meaningful() {
    let mut wrong = Findings::default();
    for source in read_all_sources() {
        for (line, name) in source.declared_names() {
            for word in NO_NAMES {
                if source::has_camel_word(name, word) {
                    wrong.add(&source, line, format!("{name}: {word} says nothing"));
                }
            }
        }
        for segment in source.path.trim_end_matches(".rs").split('/') {
            if NO_MODULES.contains(&segment) {
                wrong.add(&source, 1, format!("the name {segment} says nothing"));
            }
        }
    }
    wrong.assert_none();
}

/// This rule does not apply to types that are private to one file.
#[test]
fn no_two_shared_types_have_the_same_name() {
    let mut wrong = Findings::default();
    let mut declared = HashMap::new();
    for source in &read_sources() {
        for (line, name) in source.shared_types() {
            if let Some(other) = declared.insert(name.to_owned(), source.path.clone())
                && !REPEATABLE_NAMES.contains(&name)
            {
                wrong.add(source, line, format!("{other} also has a type {name}"));
            }
        }
    }
    wrong.assert_none();
}

/// Whether `path` is `allowed` or an item below it.
fn is_at_or_below(path: &str, allowed: &str) -> bool {
    path.strip_prefix(allowed)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// Collects all violations of a rule, so that one run reports them all.
#[derive(Default)]
struct Findings {
    text: String,
}

impl Findings {
    fn add(&mut self, source: &Source, line: usize, what: impl Display) {
        writeln!(self.text, "{}/{}:{line}: {what}", source.root, source.path)
            .expect("writing to a String does not fail");
    }

    #[track_caller]
    fn assert_none(&self) {
        assert!(self.text.is_empty(), "\n{}", self.text);
    }
}
