//! Checks the project's rules that the compiler and clippy cannot check: imports, crates,
//! determinism, file lengths and names. Each rule is a table and a test.
//!
//! ARCHITECTURE.md explains the tables. `source.rs` removes comments, strings and unit tests from
//! the files, and `citations.rs` checks references in comments and docs.

mod citations;
mod cycles;
mod source;
#[path = "../support/statements.rs"]
#[allow(unreachable_pub, reason = "other test binaries share the file")]
mod statements;

use std::collections::HashMap;
use std::fmt::{Display, Write as _};

use source::{Source, read_all_sources, read_sources};

/// The paths that each top-level module may import. A path includes everything below it and nothing
/// else, so `lease::table` does not allow `lease::lessor`.
const IMPORTS: &[(&str, &[&str])] = &[
    // Every module may import these (see FOR_ALL), so they must not import any module themselves.
    ("metrics", &[]),
    ("proto", &[]),
    // The lowest layer handles only bytes, so it may not import `proto` (see `NO_PROTO`).
    ("bolt", &[]),
    ("storage", &[]),
    ("wal", &["storage"]),
    ("mvcc", &["storage"]),
    ("lease", &["storage"]),
    ("auth", &["storage"]),
    (
        "machine",
        &[
            "auth::Access",
            "auth::AuthError",
            "auth::Check",
            "auth::Denied",
            "auth::AuthInfo",
            "auth::Permissions",
            "auth::TokenChange",
            "auth::TreeOrder",
            "auth::table",
            "lease::table",
            "mvcc",
            "storage",
        ],
    ),
    // Conversions from and to etcd's files.
    (
        "snapshot",
        &["auth", "bolt", "lease::table", "machine", "mvcc", "storage"],
    ),
    (
        "entries",
        &["auth", "machine", "mvcc::KeyRange", "snapshot", "wal"],
    ),
    (
        "import",
        &["entries", "machine", "snapshot", "storage", "wal"],
    ),
    (
        "export",
        &["entries", "machine", "mvcc", "snapshot", "storage", "wal"],
    ),
    ("watch", &["mvcc"]),
    // The transport needs `http` to dial peers, and `snapshot` for peers that run etcd.
    (
        "consensus",
        &[
            "entries",
            "http",
            "machine",
            "mvcc::Store",
            "snapshot",
            "storage",
            "wal",
        ],
    ),
    (
        "chores",
        &[
            "consensus",
            "lease::Lessor",
            "machine::EtcdAuth",
            "machine::CommandError",
            "machine::Published",
            "machine::command",
            "mvcc",
            "snapshot::parse_version",
        ],
    ),
    (
        "space",
        &[
            "consensus",
            "machine::CommandError",
            "machine::Published",
            "machine::command",
            "mvcc",
            "storage",
        ],
    ),
    // `rpc` needs `storage` only for `Defragment`, for the error type, and to pass the engine to
    // the functions that read the auth and lease tables.
    (
        "rpc",
        &[
            "auth",
            "consensus",
            "h2",
            "http::CallTimeout",
            "http::ClientInfo",
            "http::ResponseMemory",
            "http::Url",
            "lease::Lessor",
            "lease::lessor",
            "lease::table",
            "logging::AuditClass",
            "logging::AuditLog",
            "logging::timestamp",
            "machine::CommandError",
            "machine::Published",
            "machine::command",
            "machine::txn",
            "mvcc",
            "snapshot",
            "space",
            "storage",
            "undo",
            "watch",
            "traces",
        ],
    ),
    ("undo", &[]),
    ("h2", &[]),
    ("http", &["h2"]),
    ("logging", &[]),
    // The exporter needs `http` to dial the collector.
    ("traces", &["http"]),
    // `config` imports these modules because it builds their settings.
    (
        "config",
        &[
            "auth::JwtSettings",
            "http",
            "logging",
            "machine::members",
            "space",
            "traces",
        ],
    ),
    (
        "node",
        &[
            "auth",
            "chores",
            "config",
            "consensus",
            "entries",
            "http",
            "import",
            "lease",
            "logging::AuditLog",
            "machine",
            "mvcc",
            "rpc",
            "space",
            "storage",
            "wal",
            "watch",
        ],
    ),
    // The tools use the lower layers directly, without a node.
    (
        "cli",
        &[
            "config",
            "export",
            "http",
            "logging",
            "lease::table",
            "machine::Contents",
            "machine::release",
            "machine::version",
            "mvcc",
            "node",
            "snapshot",
            "storage",
            "undo",
            "wal::metadata",
        ],
    ),
    ("main", &["cli"]),
];

/// Every module may import these, except as listed in [`NO_PROTO`].
const FOR_ALL: &[&str] = &["metrics", "proto"];

/// Modules that may not import the generated messages.
const NO_PROTO: &[&str] = &["bolt", "storage", "logging", "main"];

/// External crates, each with the files and folders that may use it.
const CRATES: &[(&str, &[&str])] = &[
    ("rocksdb", &["storage"]),
    ("raft", &["consensus", "wal"]),
    ("protobuf", &["consensus"]),
    (
        "tonic",
        &[
            "rpc",
            "proto.rs",
            "proto/codec.rs",
            "http",
            "consensus/transport",
            "consensus/transfer",
            "node/discovery/service.rs",
            "cli/client",
            "traces",
        ],
    ),
    ("tonic_reflection", &["rpc"]),
    ("axum", &["http"]),
    ("hyper", &["http"]),
    ("hyper_util", &["http"]),
    ("rustls", &["http"]),
    ("tokio_rustls", &["http"]),
    ("webpki", &["http"]),
    ("x509_cert", &["auth/jwt.rs", "http"]),
    ("rcgen", &["http"]),
    ("aws_lc_rs", &["auth/jwt.rs", "http"]),
    ("bcrypt", &["auth/password.rs"]),
    ("dns_lookup", &["http"]),
    ("simple_dns", &["http"]),
    ("resolv_conf", &["http"]),
    ("flate2", &["logging", "rpc"]),
    ("clap", &["cli", "config/command.rs"]),
];

/// Files whose results must depend on nothing but their input: the same
/// entries give the same state on every member.
const DETERMINISTIC: &[&str] = &[
    "machine",
    "mvcc",
    "lease/table.rs",
    "auth/check.rs",
    "auth/permission.rs",
    "auth/table.rs",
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

#[test]
fn modules_import_only_what_the_table_allows() {
    let mut wrong = Findings::default();
    for source in read_sources() {
        let module = source.module();
        let Some((_, allowed)) = IMPORTS.iter().find(|(name, _)| *name == module) else {
            if module != "lib" {
                wrong.add(
                    &source,
                    1,
                    format!("the module {module} is not in the import table"),
                );
            }
            continue;
        };
        let for_all = FOR_ALL
            .iter()
            .filter(|name| **name != "proto" || !NO_PROTO.contains(&module));
        let allowed: Vec<&str> = allowed
            .iter()
            .chain(for_all)
            .copied()
            .chain([module])
            .collect();
        for import in source.crate_paths() {
            if !allowed
                .iter()
                .any(|path| is_at_or_below(&import.path, path))
            {
                wrong.add(
                    &source,
                    import.line,
                    format!("{module} may not import {}", import.path),
                );
            }
        }
    }
    wrong.assert_none();
}

/// An unused entry in the import table would let someone add that import later without a review.
#[test]
fn the_import_table_allows_nothing_unused() {
    let sources = read_sources();
    let mut unused = Vec::new();
    for (module, allowed) in IMPORTS {
        for path in *allowed {
            let is_used = sources
                .iter()
                .filter(|source| source.module() == *module)
                .flat_map(Source::crate_paths)
                .any(|import| is_at_or_below(&import.path, path));
            if !is_used {
                unused.push(format!("{module} -> {path}"));
            }
        }
    }
    assert!(
        unused.is_empty(),
        "allowed in IMPORTS but not used: {unused:#?}"
    );
}

#[test]
fn the_import_table_has_no_cycle() {
    // Repeatedly remove the modules that import none of the remaining ones.
    let mut left: Vec<&(&str, &[&str])> = IMPORTS.iter().collect();
    while !left.is_empty() {
        let names: Vec<&str> = left.iter().map(|(name, _)| *name).collect();
        let before = left.len();
        left.retain(|(_, allowed)| {
            allowed
                .iter()
                .any(|path| names.contains(&first_segment(path)))
        });
        assert!(left.len() < before, "a cycle among {names:?}");
    }
}

#[test]
fn crates_stay_in_their_folders() {
    let mut wrong = Findings::default();
    for source in read_sources() {
        for (name, places) in CRATES {
            if places.iter().any(|place| source.is_in(place)) {
                continue;
            }
            for line in source.lines_naming_crate(name) {
                wrong.add(&source, line, format!("only {places:?} may use {name}"));
            }
        }
    }
    wrong.assert_none();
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
    for source in read_sources() {
        for (line, name) in source.shared_types() {
            if let Some(other) = declared.insert(name.to_owned(), source.path.clone())
                && !REPEATABLE_NAMES.contains(&name)
            {
                wrong.add(&source, line, format!("{other} also has a type {name}"));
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

fn first_segment(path: &str) -> &str {
    path.split("::").next().unwrap_or(path)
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
