//! Checks that some make target runs each ignored test, and each suite of `tests/clients`.
//!
//! The Makefile is read as text, with empty `OPTIONS`. A test that is ignored only without a feature
//! needs no check, because `make test` has the features.

use std::path::Path;

use crate::Findings;
use crate::citations::entries;
use crate::source::{Source, read_below};

const CARGO_TEST: &str = "$(cargo_test)";
const LIBRARY: &str = "--lib";

#[test]
fn a_make_target_runs_each_ignored_test() {
    let commands = test_commands(include_str!("../../Makefile"));
    let mut wrong = Findings::default();
    for source in ["src", "tests"].into_iter().flat_map(read_below) {
        for line in lines_of_tests_not_run(&source, &commands) {
            wrong.add(&source, line, "no make target runs this ignored test");
        }
    }
    wrong.assert_none();
}

#[test]
fn a_make_target_runs_each_suite_of_clients() {
    let makefile = include_str!("../../Makefile").replace("\\\n", " ");
    let lists = makefile
        .lines()
        .filter(|line| line.starts_with("clients :=") || line.starts_with("long_clients :="));
    let listed = Vec::from_iter(lists.flat_map(str::split_whitespace));

    let clients = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clients");
    for folder in entries(&clients) {
        let name = folder.file_name().unwrap().to_str().unwrap();
        let is_run =
            listed.contains(&name) || makefile.contains(&format!("clients/{name}/main.sh"));
        let is_suite = folder.join("main.sh").exists();
        assert!(
            is_run || !is_suite,
            "add {name} to `clients` in the Makefile"
        );
    }
}

#[test]
fn a_test_that_no_target_runs_is_found() {
    let code = "#[test]\n#[ignore = \"slow\"]\nasync fn large() {}";
    let source = Source::new("tests", "it/keys/mod.rs".to_owned(), code.to_owned());
    for (recipe, is_run) in [
        ("$(slow) --test-threads 1", true),
        ("$(slow) keys::$(OPTIONS)", true),
        ("$(if $(OPTIONS),,$(slow) keys::large)", true),
        ("true", false),
        ("$(slow) leases::", false),
        ("$(slow) \\\n\t--skip large", false),
        ("$(slow) $(if $(OPTIONS),,--skip keys::)", false),
        ("$(cargo_test) --test it", false),
        ("$(cargo_test) --test sim -- --ignored", false),
    ] {
        let makefile = format!("slow := $(cargo_test) --test it -- --ignored\nall:\n\t{recipe}");
        let lines = lines_of_tests_not_run(&source, &test_commands(&makefile));
        assert_eq!(lines.is_empty(), is_run, "{recipe}");
    }
}

/// The arguments of each `cargo test` in a recipe.
fn test_commands(makefile: &str) -> Vec<String> {
    let joined = makefile.replace("\\\n", " ");
    let mut expanded = joined.clone();
    for (name, value) in joined.lines().filter_map(|line| line.split_once(" := ")) {
        if value.contains(CARGO_TEST) {
            expanded = expanded.replace(&format!("$({name})"), value);
        }
    }
    let expanded = expanded
        .replace("$(if $(OPTIONS),,", "")
        .replace("$(OPTIONS)", "");

    let recipes = expanded.lines().filter(|line| line.starts_with('\t'));
    recipes
        .flat_map(|recipe| recipe.split(';'))
        .filter_map(|command| command.split_once(CARGO_TEST))
        .map(|(_, arguments)| arguments.replace(')', ""))
        .collect()
}

fn lines_of_tests_not_run(source: &Source, commands: &[String]) -> Vec<usize> {
    let module = source.module_path();
    let mut segments = module.split("::").skip(1);
    let program = match source.root {
        "src" => LIBRARY,
        _ => segments.next().expect("a test program has a name"),
    };
    let prefix = segments.fold(String::new(), |path, name| path + name + "::");

    let mut lines = Vec::new();
    let mut is_ignored = false;
    for (number, line) in (1..).zip(source.text.lines()) {
        if line.trim_start().starts_with("#[ignore") {
            is_ignored = true;
        } else if is_ignored && let Some((_, signature)) = line.split_once("fn ") {
            is_ignored = false;
            let test = prefix.clone() + signature.split('(').next().unwrap_or_default();
            if !commands.iter().any(|command| runs(command, program, &test)) {
                lines.push(number);
            }
        }
    }
    lines
}

fn runs(command: &str, program: &str, test: &str) -> bool {
    let mut programs = Vec::new();
    let mut filters = Vec::new();
    let mut skipped = Vec::new();
    let mut words = command.split_whitespace();
    while let Some(word) = words.next() {
        match word {
            LIBRARY => programs.push(word),
            "--test" => programs.extend(words.next()),
            "--skip" => skipped.extend(words.next()),
            "--test-threads" => _ = words.next(),
            _ if word.starts_with(['-', '$']) => {}
            _ => filters.push(word),
        }
    }

    let matches = |parts: &[&str]| parts.iter().any(|part| test.contains(part));
    command.contains("--ignored")
        && programs.contains(&program)
        && (filters.is_empty() || matches(&filters))
        && !matches(&skipped)
}
