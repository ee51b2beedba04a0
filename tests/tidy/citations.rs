//! Checks references in comments and docs. For example, every cited ID such as `LEA-19` must exist
//! in `docs/internals/behaviour.md`.

use std::fs;
use std::path::{Path, PathBuf};

use crate::statements;

/// The folders to search, in addition to the top-level Markdown files.
const FOLDERS: &[&str] = &[
    "benches", "docker", "docs", "examples", "proto", "scripts", "src", "tests",
];

/// Prefixes of words that only look like IDs.
const OTHER_GROUPS: &[&str] = &["GPL", "MPL", "SHA", "UTF"];

#[test]
fn every_cited_statement_exists() {
    let known = statements::all();
    let mut wrong = Vec::new();
    for path in texts() {
        // Skip binary files.
        let Ok(text) = fs::read_to_string(&path) else {
            continue;
        };
        for (index, line) in text.lines().enumerate() {
            let unknown = statements::cited(line)
                .filter(|id| !known.contains(id) && !OTHER_GROUPS.contains(&statements::group(id)));
            wrong.extend(unknown.map(|id| format!("{}:{}: {id}", path.display(), index + 1)));
        }
    }
    assert!(
        wrong.is_empty(),
        "not in docs/internals/behaviour.md:\n{}",
        wrong.join("\n")
    );
}

pub(crate) fn texts() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut texts: Vec<PathBuf> = entries(root)
        .into_iter()
        .filter(|path| path.extension().is_some_and(|extension| extension == "md"))
        .collect();
    for folder in FOLDERS.iter().map(|name| root.join(name)) {
        if folder.is_dir() {
            collect(&folder, &mut texts);
        }
    }
    assert!(
        texts.len() > 100,
        "there are few files in {}",
        root.display()
    );
    texts
}

fn collect(folder: &Path, texts: &mut Vec<PathBuf>) {
    for path in entries(folder) {
        let name = path.file_name().unwrap_or_default();
        // Skip installed dependencies and build output.
        if path.is_dir() && name != "node_modules" && name != "target" {
            collect(&path, texts);
        } else if path.is_file() {
            texts.push(path);
        }
    }
}

pub(crate) fn entries(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).expect("a folder of the project can be listed");
    let mut paths: Vec<PathBuf> = entries
        .map(|entry| entry.expect("a folder of the project can be listed").path())
        .collect();
    paths.sort();
    paths
}

/// The pages that describe the code, and the header that lists the simulation's checks.
const PAGES: &[&str] = &[
    "ARCHITECTURE.md",
    "CONTRIBUTING.md",
    "README.md",
    "docs/internals/benchmarks.md",
    "docs/internals/on-disk.md",
    "docs/internals/own-code.md",
    "docs/internals/replication.md",
    "docs/internals/suites.md",
    "tests/sim/main.rs",
];

/// Every path in backticks in [`PAGES`] must exist. If function names follow the
/// path, as in "`tests/sim/oracle.rs`: `read`", the file must define them.
#[test]
fn every_named_file_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut wrong = Vec::new();
    for page in PAGES {
        let text = fs::read_to_string(root.join(page)).expect("the page is there");
        for (index, line) in text.lines().enumerate() {
            let quoted: Vec<&str> = line.split('`').collect();
            for (at, path) in quoted.iter().enumerate().skip(1).step_by(2) {
                if !is_path(path) {
                    continue;
                }
                let place = format!("{page}:{}: {path}", index + 1);
                if !root.join(path).exists() {
                    wrong.push(place);
                    continue;
                }
                let source = fs::read_to_string(root.join(path)).unwrap_or_default();
                // The text ": " separates the path from the first function, and ", " separates the
                // functions.
                let mut rest = quoted[at + 1..].chunks(2);
                let mut separator = ": ";
                while let Some([before, function]) = rest.next()
                    && *before == separator
                {
                    if !source.contains(&format!("fn {function}(")) {
                        wrong.push(format!("{place}: no function {function}"));
                    }
                    separator = ", ";
                }
            }
        }
    }
    assert!(
        wrong.is_empty(),
        "named but not there:\n{}",
        wrong.join("\n")
    );
}

/// Whether `text` looks like a path in this repository.
fn is_path(text: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-".contains(c);
    let folder = text.split('/').next().unwrap_or_default();
    text.contains('/') && FOLDERS.contains(&folder) && text.chars().all(is_plain)
}

/// Each client version in the table must appear in the file below `tests` that its row links to.
#[test]
fn the_page_of_clients_has_the_pinned_versions() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/internals");
    let page = fs::read_to_string(root.join("suites.md")).expect("the page is there");
    let section = page.lines().skip_while(|line| *line != "## Clients");
    let section = section.skip(1).take_while(|line| !line.starts_with("## "));
    let mut checked = 0;
    for row in section.filter(|line| line.starts_with("| [") && line.contains("](../../tests/")) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let [_, client, version, ..] = cells[..] else {
            continue;
        };
        let (_, manifest) = client.split_once("](").expect("a client is a link");
        let pinned = fs::read_to_string(root.join(manifest.trim_end_matches(')')));
        let pinned = pinned.unwrap_or_else(|error| panic!("{manifest}: {error}"));
        assert!(pinned.contains(version), "not {version}: {client}");
        checked += 1;
    }
    assert!(checked > 5, "the table of clients was not found");
}
