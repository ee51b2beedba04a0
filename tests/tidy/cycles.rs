//! Checks that there are no import cycles between files.
//!
//! An import points to the file that defines the item, even if it goes through a re-export. A
//! submodule may use the items of its parents. A parent's use of a submodule counts, so a cycle
//! cannot hide behind a `mod.rs`. Re-exporting a submodule's item is no use of it.

use std::collections::{BTreeMap, BTreeSet};

use crate::is_at_or_below;
use crate::source::{Import, Source, read_all_sources};

/// Imports that are allowed to form a cycle. Each entry has the importing module, the imported one,
/// and the reason. Modules are written as `src::api::rpc` and include their submodules.
const ALLOWED: &[(&str, &str, &str)] = &[];

/// Pairs of an importing and an imported module.
type Edges = BTreeSet<(String, String)>;

#[test]
fn files_do_not_import_each_other_in_a_cycle() {
    let mut edges = only_cycles(&edges(&read_all_sources()));
    for (importing, imported, _reason) in ALLOWED {
        let before = edges.len();
        edges
            .retain(|(from, to)| !is_at_or_below(from, importing) || !is_at_or_below(to, imported));
        assert!(
            edges.len() < before,
            "{importing} -> {imported} is in no cycle; remove it from ALLOWED"
        );
    }
    let lines = only_cycles(&edges).into_iter();
    let lines: String = lines
        .map(|(from, to)| format!("\n{from} -> {to}"))
        .collect();
    assert!(lines.is_empty(), "these imports form cycles:{lines}");
}

fn edges(sources: &[Source]) -> Edges {
    let mut modules: BTreeMap<String, Vec<Import>> = BTreeMap::new();
    for source in sources {
        let imports = modules.entry(source.module_path()).or_default();
        imports.extend(source.absolute_imports());
    }
    let mut edges = Edges::new();
    for source in sources {
        let from = source.module_path();
        for import in source.absolute_imports() {
            let to = defining_module(&modules, &import.path);
            let is_handed_on = is_at_or_below(&to, &from) && source.is_re_export(&import);
            if !is_at_or_below(&from, &to) && !is_handed_on {
                edges.insert((from.clone(), to));
            }
        }
    }
    edges
}

/// Finds the file that defines the item at `path`, following re-exports.
fn defining_module(modules: &BTreeMap<String, Vec<Import>>, path: &str) -> String {
    let mut path = path;
    let mut seen = BTreeSet::new();
    loop {
        let (mut module, mut item) = (path, "");
        while !modules.contains_key(module) {
            (module, item) = module
                .rsplit_once("::")
                .expect("each crate has a root file");
        }
        match modules[module].iter().find(|import| import.name == item) {
            Some(import) if !item.is_empty() && seen.insert(path) => path = &import.path,
            _ => return module.to_owned(),
        }
    }
}

/// Keeps only the edges that are part of a cycle.
fn only_cycles(edges: &Edges) -> Edges {
    let leads_back = |(source, target): &&(String, String)| {
        let (mut seen, mut pending) = (BTreeSet::new(), vec![target]);
        while let Some(module) = pending.pop() {
            let outgoing = edges.range((module.clone(), String::new())..);
            let outgoing = outgoing.take_while(|(from, _)| from == module);
            pending.extend(outgoing.map(|(_, to)| to).filter(|to| seen.insert(*to)));
        }
        seen.contains(source)
    };
    edges.iter().filter(leads_back).cloned().collect()
}

#[test]
fn a_cycle_through_a_re_export_is_found() {
    let files = [
        ("lib.rs", ""),
        ("m/mod.rs", "pub use a::A as Renamed; use d::D;"),
        ("m/a.rs", "use super::{Error, b::B};"),
        ("m/b.rs", "fn f() { crate::m::c::g() }"),
        ("m/c.rs", "use super::Renamed; use super::d::D;"),
        ("m/d.rs", "use super::Error; #[cfg(test)] use super::a;"),
    ];
    let sources = files.map(|(path, text)| Source::new("src", path.into(), text.into()));
    let cycle = [("a", "b"), ("b", "c"), ("c", "a")];
    let cycle = cycle.map(|(from, to)| (format!("src::m::{from}"), format!("src::m::{to}")));
    assert_eq!(only_cycles(&edges(&sources)), cycle.into());
}

#[test]
fn a_cycle_through_a_submodule_is_found() {
    let files = [
        ("lib.rs", ""),
        ("a.rs", "use crate::b::B;"),
        ("b/mod.rs", "mod inner; fn f() { inner::g() }"),
        ("b/inner.rs", "use crate::a::A;"),
    ];
    let sources = files.map(|(path, text)| Source::new("src", path.into(), text.into()));
    let cycle = [
        ("src::a", "src::b"),
        ("src::b", "src::b::inner"),
        ("src::b::inner", "src::a"),
    ];
    let cycle = cycle.map(|(from, to)| (from.to_owned(), to.to_owned()));
    assert_eq!(only_cycles(&edges(&sources)), cycle.into());
}
