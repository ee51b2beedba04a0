//! The message for a mistyped command. It suggests the nearest command, but never runs it.

use std::ffi::OsString;

use clap::Command;

/// Words that other programs use for a command of stele.
const SYNONYMS: [(&str, &str); 9] = [
    ("set", "put"),
    ("start", "serve"),
    ("run", "serve"),
    ("transaction", "txn"),
    ("create", "grant"),
    ("ttl", "timetolive"),
    ("renew", "keep-alive"),
    ("ls", "list"),
    ("rm", "remove"),
];

/// `word` is the unknown command in `args`, which begins with the program's name.
pub(in crate::cli) fn message(root: &Command, args: &[OsString], word: &str) -> String {
    let mut parent = root;
    let mut path = "stele".to_owned();
    for arg in args.iter().skip(1).take_while(|arg| *arg != word) {
        if let Some(command) = parent.find_subcommand(arg) {
            parent = command;
            path = format!("{path} {}", command.get_name());
        }
    }
    let names = Vec::from_iter(parent.get_subcommands().map(Command::get_name));
    match nearest(&word.to_lowercase(), &names) {
        Some(name) => format!("unknown command {word:?}; did you mean `{path} {name}`?"),
        None => format!("unknown command {word:?}; `{path} --help` lists the commands"),
    }
}

fn nearest<'a>(word: &str, names: &[&'a str]) -> Option<&'a str> {
    let names = names.iter().copied();
    if let Some(name) = names.clone().find(|name| SYNONYMS.contains(&(word, *name))) {
        return Some(name);
    }
    // As for flags, a third of the letters may be wrong.
    let edits = |name: &&str| strsim::osa_distance(word, name);
    let is_abbreviated = |name: &str| word.len() >= 3 && name.starts_with(word);
    let near = names.filter(|name| edits(name) * 3 <= name.len() || is_abbreviated(name));
    near.min_by_key(edits)
}
