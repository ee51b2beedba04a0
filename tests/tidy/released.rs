//! Checks that the server does not use `src/released`.
//!
//! `imports.rs` refuses the folder's own paths. But the folder also adds methods to the server's types,
//! and items to the modules that include its files. Text does not show a receiver's type, so a call
//! like `keeper.run()` is missed if the server has another function of that name.

use std::collections::BTreeSet;

use crate::Findings;
use crate::source::{Source, has_word, is_word, read_sources};

/// Released methods whose names the standard library or tokio also uses.
const FOREIGN_METHODS: &[&str] = &["is_finished", "take", "trim"];

#[test]
fn the_server_does_not_use_the_released_api() {
    find_uses(&read_sources()).assert_none();
}

#[test]
fn uses_of_the_released_api_are_found() {
    let released = "pub use crate::wal::New as Old;\npub fn create() {}\n\
                    impl<L> Wal<L> {\n    pub fn open() {}\n    pub async fn base(&self) {}\n}";
    let module = "#[path = \"../released/wal.rs\"]\nmod released;\npub use released::*;\n\
                  fn open() {}\nfn create() {}";
    for (code, is_found) in [
        ("use super::released::Private;", true),
        ("use crate::wal::{Wal, create};", true),
        ("use crate::wal::Old;", true),
        ("fn f() { wal::create(); }", true),
        ("fn f() { Wal::open(); }", true),
        ("fn f() { log.base(); }", true),
        ("fn f() { File::open(log.base); file.create(); }", false),
        ("#[cfg(test)]\nfn f() { Wal::open(); }", false),
    ] {
        let files = [
            ("released/wal.rs", released),
            ("wal/mod.rs", module),
            ("wal/user.rs", code),
        ];
        let sources = files.map(|(path, text)| Source::new("src", path.into(), text.into()));
        assert_eq!(!find_uses(&sources).text.is_empty(), is_found, "{code}");
    }
}

/// The spellings that can only mean an item of `src/released`.
#[derive(Default)]
struct Spellings {
    /// Such as `Wal::open` and `wal::create`.
    paths: BTreeSet<String>,
    methods: BTreeSet<String>,
}

fn find_uses(sources: &[Source]) -> Findings {
    let (released, mut server): (Vec<_>, Vec<_>) =
        sources.iter().partition(|source| source.is_in("released"));
    server.retain(|source| !source.is_in("internals"));

    let mut spellings = Spellings::default();
    for source in released {
        spellings.add_methods(source);
        let attribute = format!("{}\"]", source.path);
        if server.iter().any(|module| module.text.contains(&attribute)) {
            spellings.add_items(source);
        }
    }
    let own = server
        .iter()
        .flat_map(|source| source.declared_with(&["fn"]));
    for name in own
        .map(|(_, name)| name)
        .chain(FOREIGN_METHODS.iter().copied())
    {
        spellings.methods.remove(name);
    }

    let mut wrong = Findings::default();
    for source in server {
        spellings.check(source, &mut wrong);
    }
    wrong
}

impl Spellings {
    /// Adds the methods and constants that the file gives to the server's types.
    fn add_methods(&mut self, source: &Source) {
        let own_types = source.declared_with(&["struct", "enum"]);
        let members = source.declared_with(&["fn", "const"]);
        let mut owner = None;
        for (line, code) in source.code_lines() {
            if let Some(header) = code.strip_prefix("impl") {
                let header = match header.starts_with('<') {
                    true => header.split_once("> ").map_or("", |(_, rest)| rest),
                    false => header.trim_start(),
                };
                let name = header.split(|letter| !is_word(letter)).next();
                owner = name.filter(|name| own_types.iter().all(|(_, own)| own != name));
            } else if code == "}" {
                owner = None;
            } else if let Some(owner) = owner
                && code.trim_start().starts_with("pub")
                && let Some((_, name)) = members.iter().find(|(at, _)| *at == line)
            {
                self.paths.insert(format!("{owner}::{name}"));
                self.methods.insert((*name).to_owned());
            }
        }
    }

    /// Adds the public items of a file that the server's module of the same name includes.
    fn add_items(&mut self, source: &Source) {
        let module = source
            .path
            .trim_start_matches("released/")
            .trim_end_matches(".rs");
        let lines = Vec::from_iter(source.text.lines());
        for (line, name) in source.declared_names() {
            if lines[line - 1].starts_with("pub") {
                self.paths.insert(format!("{module}::{name}"));
            }
        }
        for import in source.crate_paths() {
            if source.is_re_export(&import) {
                self.paths.insert(format!("{module}::{}", import.name));
            }
        }
    }

    fn check(&self, source: &Source, wrong: &mut Findings) {
        let mut used = BTreeSet::new();
        for import in source.absolute_imports() {
            let is_exported = has_word(&import.path, "released") && source.is_re_export(&import);
            if !is_exported && self.has_path(&import.path) {
                used.insert((import.line, import.name));
            }
        }

        for (line, code) in source.code_lines() {
            let paths = code.split(|letter| !is_word(letter) && letter != ':');
            for path in paths.filter(|path| path.contains("::")) {
                if self.has_path(path) && !code.starts_with("pub use") {
                    used.insert((line, path.to_owned()));
                }
            }
            for (name, _) in code
                .split('.')
                .skip(1)
                .filter_map(|call| call.split_once('('))
            {
                if self.methods.contains(name) {
                    used.insert((line, name.to_owned()));
                }
            }
        }

        for (line, name) in used {
            wrong.add(
                source,
                line,
                format!("{name} is in src/released: call what it forwards to"),
            );
        }
    }

    fn has_path(&self, path: &str) -> bool {
        let segments = Vec::from_iter(path.split("::"));
        let last_two = &segments[segments.len().saturating_sub(2)..];
        segments.contains(&"released") || self.paths.contains(&last_two.join("::"))
    }
}
