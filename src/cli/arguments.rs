//! Reads the tools' arguments in the forms that etcdctl and etcdutl accept and clap does not.

use std::ffi::OsString;

use clap::{Arg, ArgAction, Command, Parser};

use crate::config::parse_bool;

/// etcdctl's options that may precede a command. The server has none of them.
const CLIENT_OPTIONS: [&str; 10] = [
    "--endpoints",
    "--cacert",
    "--cert",
    "--key",
    "--user",
    "--password",
    "--dial-timeout",
    "--command-timeout",
    "--write-out",
    "-w",
];

/// Like [`CLIENT_OPTIONS`], but they need no value.
const CLIENT_SWITCHES: [&str; 3] = [
    "--insecure-skip-tls-verify",
    "--insecure-transport",
    "--hex",
];

/// Whether a command line that begins with this argument is meant for a tool.
pub(super) fn is_client_option(argument: &str) -> bool {
    let name = argument.split_once('=').map_or(argument, |(name, _)| name);
    CLIENT_OPTIONS.contains(&name) || CLIENT_SWITCHES.contains(&name)
}

/// The first argument that is neither an option nor an option's value.
pub(super) fn command_name(args: &[OsString]) -> Option<String> {
    name_first(args.to_vec()).get(1)?.to_str().map(Into::into)
}

/// Parses `args`, which begins with the program's name. A request for help is an error.
pub(super) fn parse<T: Parser>(args: Vec<OsString>) -> Result<T, clap::Error> {
    let args = name_first(args);
    match lenient(T::command()).try_get_matches_from(&args) {
        Ok(matches) => T::from_arg_matches(&matches),
        Err(error) if error.use_stderr() => Err(error),
        // The help is easier to read without `[=<VALUE>]` after each switch.
        Err(_) => T::try_parse_from(args),
    }
}

/// Lets each switch take a value, as in `--prefix=false`. An empty variable counts as unset, except
/// that a password may be empty. If an option is repeated, the last one counts.
fn lenient(command: Command) -> Command {
    let change = |mut arg: Arg| {
        let variable = arg.get_env().and_then(std::env::var_os);
        if variable.is_some_and(|value| value.is_empty()) && arg.get_id() != "password" {
            arg = arg.env(None);
        }
        if !matches!(arg.get_action(), ArgAction::SetTrue) {
            return arg;
        }
        if arg.get_default_values().is_empty() {
            arg = arg.default_value("false");
        }
        arg.action(ArgAction::Set)
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true")
            .value_parser(parse_bool)
    };
    let command = command.args_override_self(true).mut_args(change);
    command.mut_subcommands(lenient)
}

/// Moves any options that precede the subcommand behind its arguments. etcd's tools accept them in
/// both places, and the Kubernetes manual uses `etcdutl --data-dir DIR snapshot restore FILE`.
fn name_first(args: Vec<OsString>) -> Vec<OsString> {
    let mut args = args.into_iter();
    let mut ordered: Vec<OsString> = args.next().into_iter().collect();
    let mut options = Vec::new();
    while let Some(arg) = args.next() {
        let text = arg.to_string_lossy();
        if !text.starts_with('-') {
            let has_subcommands = ordered.len() == 1 && matches!(&*text, "snapshot" | "lease");
            ordered.push(arg);
            if has_subcommands {
                continue;
            }
            break;
        }
        let has_value = match text.strip_prefix("--") {
            Some(name) => {
                !name.contains('=') && name != "help" && !CLIENT_SWITCHES.contains(&&*text)
            }
            None => text.len() == 2 && text != "-h",
        };
        options.push(arg);
        if has_value {
            options.extend(args.next());
        }
    }
    ordered.extend(args);
    let end = ordered.iter().position(|arg| arg == "--");
    let end = end.unwrap_or(ordered.len());
    ordered.splice(end..end, options);
    ordered
}

/// Keeps the caller's variables, such as `ETCDCTL_CERT`, from changing what a test parses.
#[cfg(test)]
pub(super) fn without_variables(command: Command) -> Command {
    let command = command.mut_args(|arg| arg.env(None));
    command.mut_subcommands(without_variables)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_may_precede_the_subcommand() {
        for (line, expected) in [
            (
                "etcdutl --data-dir d snapshot restore f --name n",
                "etcdutl snapshot restore f --name n --data-dir d",
            ),
            (
                "etcdutl --write-out=table -w json snapshot status f",
                "etcdutl snapshot status f --write-out=table -w json",
            ),
            ("etcdutl --help snapshot", "etcdutl snapshot --help"),
            (
                "etcdutl snapshot --data-dir d restore f",
                "etcdutl snapshot restore f --data-dir d",
            ),
            ("etcdutl version", "etcdutl version"),
            ("stele --hex put -- a -1", "stele put --hex -- a -1"),
        ] {
            let args = name_first(line.split(' ').map(OsString::from).collect());
            assert_eq!(args.join(" ".as_ref()), expected);
        }
    }
}
