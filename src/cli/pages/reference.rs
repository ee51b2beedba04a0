//! Generates the manual's references of options, commands and metrics, and checks that the files
//! are current. `make reference-pages` writes them.

use std::path::Path;

use clap::{Arg, Command, CommandFactory as _};

use crate::cli::arguments::without_variables;
use crate::cli::failure::EXIT_CODES;
use crate::cli::tools::Tools;
use crate::{config, metrics};

const NOTE: &str = "<!-- Written from the code by `make reference-pages`. -->";

/// The heading of the options that all commands for a running member share.
const CONNECTION: Option<&str> = Some("Connection");

/// Each example is parsed, and shown in the section of the command that it runs.
const EXAMPLES: &[&str] = &[
    "stele put leader ann --if-mod-revision 0",
    "stele get /jobs/ --prefix --keys-only",
    "stele del /jobs/ --prefix",
    "stele watch /jobs/ --prefix --rev 42",
    "stele txn -i",
    "stele lease grant 60",
    "stele lease timetolive 694da2cc9dd49e03 --keys",
    "stele history /jobs/ --deletions",
    "stele status --cluster",
    "stele dev --port 0 -- go test ./...",
    "stele snapshot save backup.db",
    "stele snapshot status backup.db -w table",
    "stele snapshot restore backup.db --data-dir restored",
    "stele archive list s3://bucket/production",
    "stele archive restore s3://bucket/production old.db --revision 42",
    "stele archive verify s3://bucket/production --key-file archive.key",
    "stele hashkv backup.db --rev 42",
    "stele inspect backup.db --depth 3",
    "stele inspect backup.db list /jobs/",
    "stele inspect backup.db get /jobs/1 --revision 42",
    "stele inspect backup.db history /jobs/1",
    "stele inspect backup.db diff /jobs/ --from 42",
    "stele restore-range /jobs/ --revision 42 --dry-run",
    "stele top /registry/ --sort growth",
    "stele quota set /jobs/ --bytes 100MB --write-rate 5MB",
    "stele quota remove /jobs/ --only write-rate",
    "stele fault add lose-reply --prefix /jobs/ --count 1",
    "stele convert --to-etcd /var/lib/etcd",
    "stele defrag --data-dir /var/lib/stele",
    "stele completion bash",
];

#[test]
fn the_reference_pages_are_current() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference");
    for (name, text) in [
        ("options.md", options()),
        ("commands.md", commands()),
        ("metrics.md", metrics()),
    ] {
        if std::env::var_os("STELE_WRITE_PAGES").is_some() {
            std::fs::write(folder.join(name), &text).unwrap();
        }
        let is_current = std::fs::read_to_string(folder.join(name)).unwrap() == text;
        assert!(is_current, "{name} is outdated: run `make reference-pages`");
    }
}

fn options() -> String {
    let mut text = format!(
        "# Options of the server\n\n{NOTE}\n\n\
         Each flag has a variable, such as `ETCD_DATA_DIR` for `--data-dir`. \
         [Configuration](../operate/configuration.md) explains the syntax and the file. A flag \
         marked [no effect] is accepted, and causes a warning unless it has its default.\n"
    );
    let mut heading = None;
    for argument in config::command().get_arguments() {
        if heading.as_deref() != argument.get_help_heading() {
            heading = argument.get_help_heading().map(str::to_owned);
            text += &format!("\n## {}\n\n{HEAD}", heading.as_deref().unwrap());
        }
        text += &row(argument);
    }
    text
}

fn commands() -> String {
    let tools = Tools::command();
    let mut text = format!(
        "# Commands\n\n{NOTE}\n\n\
         Without a command, `stele` starts [a server](options.md). `-w json` makes most commands \
         print JSON, with keys and values in base64. Other formats escape a key that is not plain \
         text, and on a terminal also such a value. For etcdctl's other commands, use etcdctl.\n\n\
         | command | |\n|---|---|\n"
    );
    for tool in tools.get_subcommands() {
        let (name, about) = (tool.get_name(), tool.get_about().unwrap());
        text += &format!("| [`{name}`](#stele-{name}) | {about} |\n");
    }
    text += "\n## Exit codes\n\n| code | meaning |\n|---|---|\n";
    text.extend(EXIT_CODES.map(|(code, meaning)| format!("| {code} | {meaning} |\n")));
    text += &format!("\n`stele dev` exits with its command's code.\n\n## Connection\n\n{HEAD}");
    let arguments = tools.find_subcommand("put").unwrap().get_arguments();
    let shared = arguments.filter(|it| it.get_help_heading() == CONNECTION);
    text.extend(shared.map(row));
    let mut built = tools.clone().bin_name("stele");
    built.build();
    text.extend(
        tools
            .get_subcommands()
            .map(|it| section("stele", it, &built)),
    );
    for example in EXAMPLES {
        assert!(text.contains(example), "no section shows `{example}`");
    }
    text
}

/// Only a built command knows its whole usage line. The table comes from the unbuilt `command`,
/// because building adds `--help` and the global options to each one.
fn section(parent: &str, command: &Command, built_parent: &Command) -> String {
    let built = built_parent.find_subcommand(command.get_name()).unwrap();
    let name = format!("{parent} {}", command.get_name());
    let mut text = format!("\n## {name}\n\n{}.", command.get_about().unwrap());
    // A positional argument is hidden only to keep etcdutl's usage line.
    let is_shown = |it: &&Arg| it.is_positional() || !it.is_hide_set();
    let shown = command.get_arguments().filter(is_shown);
    let (shared, own): (Vec<&Arg>, Vec<&Arg>) =
        shown.partition(|it| it.get_help_heading() == CONNECTION);
    if !shared.is_empty() {
        text += " It takes the [connection options](#connection).";
    }
    text += &format!("\n\n```text\n{}\n```\n", usage(built));
    if let Some(details) = command.get_after_help() {
        text += &format!("\n```text\n{details}\n```\n");
    }
    if !own.is_empty() {
        text += &format!("\n{HEAD}");
        text.extend(own.iter().copied().map(row));
    }
    let positionals = own.iter().filter(|it| it.is_positional());
    let name = positionals.fold(name, |name, it| format!("{name} {}", value_name(it)));
    text.extend(
        command
            .get_subcommands()
            .map(|it| section(&name, it, built)),
    );
    text
}

/// The usage line of a built command, and its examples.
fn usage(built: &Command) -> String {
    let mut text = built.clone().render_usage().to_string();
    for example in EXAMPLES {
        if built.get_bin_name() == Some(command_of(example).as_str()) {
            text += &format!("\nExample: {example}");
        }
    }
    text
}

/// The command that an example runs, such as `stele quota set`.
fn command_of(example: &str) -> String {
    let parsed = without_variables(Tools::command()).try_get_matches_from(example.split(' '));
    let parsed = parsed.unwrap_or_else(|error| panic!("{example}: {error}"));
    let (mut names, mut matches) = (vec!["stele"], &parsed);
    while let Some((name, inner)) = matches.subcommand() {
        names.push(name);
        matches = inner;
    }
    names.join(" ")
}

const HEAD: &str = "| option | default | |\n|---|---|---|\n";

fn value_name(argument: &Arg) -> String {
    match argument.get_value_names() {
        Some([name]) => name.to_string(),
        _ => argument.get_id().as_str().to_uppercase(),
    }
}

fn row(argument: &Arg) -> String {
    let name = match argument.get_long() {
        Some(name) => format!("--{name}"),
        None => value_name(argument),
    };
    let defaults = argument.get_default_values().iter();
    let default = String::from_iter(defaults.map(|it| format!("`{}`", it.display())));
    let help = argument.get_help().map(ToString::to_string);
    let mut help = help.unwrap_or_default().replace('<', "&lt;");
    let choices = argument.get_possible_values();
    let choices = Vec::from_iter(choices.iter().map(clap::builder::PossibleValue::get_name));
    if !choices.is_empty() && choices != ["true", "false"] {
        help += &format!(" [{}]", choices.join(", "));
    }
    if let Some(variable) = argument.get_env() {
        help += &format!(" (`{}`)", variable.display());
    }
    format!("| `{name}` | {default} | {help} |\n")
}

fn metrics() -> String {
    let mut text = format!(
        "# Metrics\n\n{NOTE}\n\n\
         `/metrics` also has Prometheus's usual `process_` metrics. A metric with labels appears \
         once it has a value. [Monitoring](../operate/monitoring.md) says which ones to watch.\n"
    );
    for (heading, is_own) in [("Only in stele", true), ("As in etcd", false)] {
        text += &format!("\n## {heading}\n\n| metric | type | labels | |\n|---|---|---|---|\n");
        for (name, kind, labels, help) in metrics::descriptions() {
            if name.starts_with("stele_") == is_own {
                text += &format!("| `{name}` | {kind} | {} | {help} |\n", labels.join(", "));
            }
        }
    }
    text
}
