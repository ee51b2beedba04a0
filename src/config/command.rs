//! Describes the server's flags as a clap command, to generate shell completions and the man page.
//! The parser is in `sources`, because clap does not follow Go's flag syntax.

use clap::builder::PossibleValuesParser;
use clap::{Arg, ArgAction, Command, ValueHint};

use super::flags::{FLAGS, Flag, Group};
use super::help::description;
use super::value::FlagKind;

/// `stele [flags]`, with the options that the help text shows.
pub(crate) fn command() -> Command {
    let mut command = Command::new("stele")
        .about("A drop-in replacement for etcd, over RocksDB")
        .version(env!("CARGO_PKG_VERSION"))
        // The table of flags already contains `--help` and `--version`.
        .disable_help_flag(true)
        .disable_version_flag(true);
    for (group, heading) in Group::SHOWN {
        let flags = FLAGS.iter().filter(|flag| flag.group == group);
        command = command.next_help_heading(heading).args(flags.map(argument));
    }
    command
}

fn argument(flag: &'static Flag) -> Arg {
    let argument = Arg::new(flag.name).long(flag.name).help(description(flag));
    let argument = argument.action(ArgAction::Set);
    let argument = match flag.kind {
        kind if kind.is_switch() => argument
            .num_args(0..=1)
            .require_equals(true)
            .value_parser(PossibleValuesParser::new(["true", "false"])),
        FlagKind::Choice(choices) => argument.value_parser(PossibleValuesParser::new(choices)),
        _ => argument.value_hint(hint(flag.name)),
    };
    match flag.default {
        "" => argument,
        default => argument.default_value(default),
    }
}

/// How a shell should complete the flag's value.
fn hint(name: &str) -> ValueHint {
    if name.ends_with("-dir") {
        ValueHint::DirPath
    } else if name.ends_with("-file")
        || ["discovery-cert", "discovery-key", "discovery-cacert"].contains(&name)
    {
        ValueHint::FilePath
    } else {
        ValueHint::Other
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_is_sound_and_has_every_option_that_is_shown() {
        command().debug_assert();
        let shown = FLAGS.iter().filter(|flag| flag.group != Group::Old);
        assert_eq!(command().get_arguments().count(), shown.count());
    }
}
