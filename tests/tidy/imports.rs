//! Checks which layer, module and external crate each file may import.

use crate::source::{Import, Source, read_sources};
use crate::{Findings, is_at_or_below};

/// Every module in `src`, and the others that it may import. Everything may import [`FOR_ALL`].
const LAYERS: &[(&str, &[&str])] = &[
    (
        "cli",
        &[
            "node", "config", "api", "archive", "formats", "state", "net", "logging",
        ],
    ),
    (
        "node",
        &[
            "config", "api", "archive", "cluster", "formats", "state", "net", "logging",
        ],
    ),
    ("embed", &["config", "node", "net"]),
    ("config", &["api", "cluster", "state", "net", "logging"]),
    ("api", &["cluster", "formats", "state", "net", "logging"]),
    ("archive", &["cluster", "formats", "state"]),
    ("cluster", &["formats", "state", "net"]),
    ("formats", &["state"]),
    ("state", &[]),
    ("net", &[]),
    ("logging", &["state"]),
    ("limits", &[]),
    ("metrics", &[]),
    ("proto", &[]),
];

/// The paths that each module may import, without the name of their layer. A path includes
/// everything below it and nothing else, so `lease::table` does not allow `lease::lessor`.
const IMPORTS: &[(&str, &[&str])] = &[
    // Every module may import these (see FOR_ALL), so they must not import any other module.
    ("limits", &[]),
    ("metrics", &[]),
    ("proto", &[]),
    // The lowest layer handles only bytes, so it may not import `proto` (see `NO_PROTO`).
    ("bolt", &[]),
    ("storage", &[]),
    ("log_id", &[]),
    ("wal", &["log_id", "storage"]),
    ("mvcc", &["log_id", "storage"]),
    ("lease", &["storage"]),
    ("auth", &["storage"]),
    (
        "machine",
        &[
            "auth::Access",
            "auth::AuthError",
            "auth::EntryCheck",
            "auth::Denied",
            "auth::AuthInfo",
            "auth::Permissions",
            "auth::TokenChange",
            "auth::TreeOrder",
            "auth::table",
            "lease::attachments",
            "lease::table",
            "log_id",
            "mvcc",
            "storage",
        ],
    ),
    // Conversions from and to etcd's files.
    (
        "snapshot",
        &[
            "auth",
            "bolt",
            "lease::table",
            "log_id",
            "machine",
            "mvcc",
            "storage",
        ],
    ),
    (
        "entries",
        &[
            "auth",
            "earlier",
            "machine",
            "mvcc::KeyRange",
            "snapshot",
            "wal",
        ],
    ),
    ("earlier", &["log_id", "wal"]),
    (
        "import",
        &["entries", "log_id", "machine", "snapshot", "storage", "wal"],
    ),
    (
        "export",
        &[
            "entries", "log_id", "machine", "mvcc", "snapshot", "storage", "wal",
        ],
    ),
    (
        "salvage",
        &[
            "auth::table",
            "entries",
            "machine",
            "mvcc",
            "snapshot",
            "storage",
            "wal",
        ],
    ),
    ("watch", &["mvcc"]),
    (
        "turns",
        &["entries::ClientTag", "machine::command", "wal::Entry"],
    ),
    (
        "consensus",
        &[
            "earlier", "entries", "log_id", "machine", "storage", "turns", "wal",
        ],
    ),
    // `peers` needs `snapshot` for peers that run etcd.
    (
        "peers",
        &[
            "consensus",
            "entries",
            "log_id",
            "machine",
            "mvcc::Store",
            "net",
            "snapshot",
            "storage",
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
            "machine::release",
            "mvcc",
            "peers",
            "snapshot::parse_version",
            "space::BackgroundHashError",
            "space::hash_in_background",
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
            "watch::Hub",
        ],
    ),
    (
        "archive",
        &[
            "bolt::ReadAt",
            "consensus::Consensus",
            "entries",
            "log_id",
            "machine",
            "mvcc",
            "snapshot",
            "storage",
            "wal",
        ],
    ),
    // `rpc` needs `storage` only for `Defragment`, for the error type, and to pass the engine to
    // the functions that read the auth and lease tables.
    (
        "rpc",
        &[
            "auth",
            "consensus",
            "entries::ClientTag",
            "h2",
            "net::CallTimeout",
            "net::ClientInfo",
            "net::NativeCall",
            "net::ResponseMemory",
            "net::Url",
            "lease::Lessor",
            "lease::lessor",
            "lease::table",
            "logging::AuditClass",
            "logging::AuditLog",
            "logging::timestamp",
            "machine::CommandError",
            "machine::Published",
            "machine::command",
            "machine::prefetch",
            "machine::reply",
            "machine::txn",
            "mistakes",
            "mvcc",
            "peers",
            "snapshot",
            "space",
            "storage",
            "undo",
            "watch",
            "traces",
        ],
    ),
    ("mistakes", &[]),
    ("undo", &[]),
    ("h2", &[]),
    ("net", &["h2"]),
    (
        "web",
        &[
            "h2::STALL_LIMIT",
            "logging::escape_controls",
            "mistakes",
            "net",
            "storage::if_cached",
        ],
    ),
    // The log shows pinned paths as the real ones.
    ("logging", &["storage::data_dir::pinned"]),
    // The exporter needs `net` to dial the collector.
    ("traces", &["net"]),
    // `config` imports these modules because it builds their settings.
    (
        "config",
        &[
            "auth::JwtSettings",
            "net",
            "logging",
            "machine::members",
            "rpc::faults",
            "space",
            "traces",
            "web::ConsoleMode",
        ],
    ),
    (
        "node",
        &[
            "archive",
            "auth",
            "chores",
            "config",
            "consensus",
            "entries",
            "import",
            "lease",
            "logging::AuditLog",
            "machine",
            "mvcc",
            "net",
            "peers",
            "rpc",
            "space",
            "storage",
            "turns",
            "wal",
            "watch",
            "web",
        ],
    ),
    // The tools use the lower layers directly, without a node.
    (
        "cli",
        &[
            "archive",
            "config",
            "entries::ENTRY_STACK_BYTES",
            "export",
            "net",
            "logging",
            "lease::table",
            "machine::Contents",
            "machine::release",
            "machine::version",
            "mistakes::MISTAKE_MESSAGE",
            "mvcc",
            "node",
            "rpc::faults",
            "salvage",
            "snapshot",
            "storage",
            "undo",
            "wal::LogRemains",
            "wal::first_index",
            "wal::metadata",
            "web::gateway::writer",
        ],
    ),
    ("embed", &["config", "node", "net"]),
    ("main", &["internals::cli"]),
];

/// Every module may import these, except as listed in [`NO_PROTO`].
const FOR_ALL: &[&str] = &["limits", "metrics", "proto"];

/// Modules that may not import the generated messages.
const NO_PROTO: &[&str] = &["bolt", "storage", "logging", "main"];

/// External crates, each with the files and folders that may use it.
const CRATES: &[(&str, &[&str])] = &[
    ("rocksdb", &["state/storage"]),
    ("librocksdb_sys", &["state/storage"]),
    (
        "raft",
        &[
            "cluster/consensus",
            "cluster/peers",
            "formats/earlier/raft_engine.rs",
            "formats/wal",
        ],
    ),
    (
        "protobuf",
        &[
            "cluster/consensus",
            "cluster/peers",
            "formats/earlier/raft_engine.rs",
        ],
    ),
    (
        "tonic",
        &[
            "api",
            "cli/client",
            "cluster/peers",
            "embed",
            "net",
            "node/discovery/service.rs",
            "proto",
        ],
    ),
    ("tonic_reflection", &["api/rpc"]),
    (
        "http",
        &[
            "api",
            "archive/store_url.rs",
            "cli",
            "cluster/peers",
            "net",
            "node/discovery",
        ],
    ),
    ("axum", &["api/web", "net"]),
    ("tikv_jemallocator", &["main.rs"]),
    ("hyper", &["net"]),
    ("hyper_util", &["net"]),
    ("rustls", &["net"]),
    ("rustls_native_certs", &["net"]),
    ("tokio_rustls", &["net"]),
    ("webpki", &["net"]),
    ("x509_cert", &["net", "state/auth/jwt"]),
    ("rcgen", &["net"]),
    (
        "aws_lc_rs",
        &[
            "archive",
            "cli/client/save.rs",
            "formats/snapshot",
            "net",
            "state/auth/jwt",
        ],
    ),
    (
        "object_store",
        &["archive/bucket.rs", "archive/store_url.rs"],
    ),
    ("bcrypt", &["state/auth/password.rs"]),
    ("dns_lookup", &["net"]),
    ("simple_dns", &["net"]),
    ("resolv_conf", &["net"]),
    ("opentelemetry", &["api/traces"]),
    ("opentelemetry_proto", &["api/traces"]),
    ("opentelemetry_sdk", &["api/traces"]),
    ("indicatif", &["cli/progress.rs"]),
    ("flate2", &["api/rpc", "logging"]),
    ("clap", &["cli", "config/command.rs"]),
];

#[test]
fn a_layer_imports_only_the_layers_below_it() {
    let mut wrong = Findings::default();
    for source in read_sources() {
        let layer = source.top_module();
        let Some((_, below)) = LAYERS.iter().find(|(name, _)| *name == layer) else {
            if !["internals", "lib", "main"].contains(&layer) {
                wrong.add(&source, 1, format!("put {layer} into one of the layers"));
            }
            continue;
        };
        for import in source.crate_paths() {
            let other = first_segment(&import.path);
            if other != layer && !below.contains(&other) && !FOR_ALL.contains(&other) {
                let what = format!("the layer {layer} may not import {}", import.path);
                wrong.add(&source, import.line, what);
            }
        }
    }
    wrong.assert_none();
}

#[test]
fn modules_import_only_what_the_table_allows() {
    let mut wrong = Findings::default();
    for source in read_sources() {
        let module = module_of(&source);
        let Some((_, allowed)) = IMPORTS.iter().find(|(name, _)| *name == module) else {
            if !["internals", "lib"].contains(&module) && !is_layer(module) {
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
        for import in module_imports(&source) {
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
                .filter(|source| module_of(source) == *module)
                .flat_map(module_imports)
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

/// Whether `name` is a layer that only groups modules.
fn is_layer(name: &str) -> bool {
    ["api", "cluster", "formats", "state"].contains(&name)
}

/// Whether [`IMPORTS`] has a row for the module `second` inside the module `first`.
fn has_own_row(first: &str, second: &str) -> bool {
    (is_layer(first) && second != "mod.rs") || (first, second) == ("net", "h2")
}

/// The name of the file's row in [`IMPORTS`].
fn module_of(source: &Source) -> &str {
    let mut segments = source.path.split('/');
    match (segments.next(), segments.next()) {
        (Some(first), Some(second)) if has_own_row(first, second) => second.trim_end_matches(".rs"),
        _ => source.top_module(),
    }
}

/// The file's paths into the crate, in the form of [`IMPORTS`].
fn module_imports(source: &Source) -> Vec<Import> {
    let mut imports = source.crate_paths();
    for import in &mut imports {
        if let Some((first, rest)) = import.path.split_once("::")
            && has_own_row(first, first_segment(rest))
        {
            import.path = rest.to_owned();
        }
    }
    imports
}

fn first_segment(path: &str) -> &str {
    path.split("::").next().unwrap_or(path)
}
