//! Generates the help text from the table of flags.

use super::features;
use super::flags::{self, FLAGS, Flag, Group, Support};

/// The column where descriptions start. If a flag is too wide, its description goes on the next
/// line.
const HELP_COLUMN: usize = 42;

/// The column at which descriptions wrap.
const WIDTH: usize = 110;

/// Starts the description of a flag that has no effect.
const NO_EFFECT: &str = "[no effect]";

/// The hint printed after an invalid command line.
pub(crate) const USAGE: &str =
    "Usage: stele [serve] [flags]\n\nAll flags and commands: stele --help\n";

/// The flag syntax, followed by all flags by group.
pub(crate) fn help() -> String {
    let mut text = format!(
        "Server flags take one or two dashes: --name value or --name=value. A boolean flag\n\
         takes a value only after the equals sign. A duration needs a unit: 100ms, 5s, 1h30m, 7d.\n\
         A size may have one: 500MB, 2GiB. Each flag has an environment variable, such as\n\
         ETCD_DATA_DIR for --data-dir. With --config-file, all options come from that file.\n\
         Flags marked {NO_EFFECT} are accepted for compatibility with etcd; a value other than\n\
         the default causes a warning.\n",
    );
    for (group, heading) in Group::SHOWN {
        text += &format!("\n{heading}:\n");
        for flag in FLAGS.iter().filter(|flag| flag.group == group) {
            let name = match flag.default {
                "false" if flag.kind.is_switch() => format!("  --{}", flag.name),
                "" => format!("  --{} ''", flag.name),
                default => format!("  --{} {default}", flag.name),
            };
            write_entry(&mut text, &name, &description(flag));
        }
    }
    text
}

/// What `--help` and the man page say about a flag.
pub(super) fn description(flag: &Flag) -> String {
    let help = flag.help;
    match flag.support {
        Support::Later(why) | Support::NoCounterpart(why) => {
            format!("{NO_EFFECT} {help} Ignored because {why}.")
        }
        _ if flag.name == flags::FEATURE_GATES.flag.name => format!("{help} {}", features::help()),
        _ => help.to_owned(),
    }
}

fn write_entry(text: &mut String, name: &str, help: &str) {
    let mut line = format!("{name:HELP_COLUMN$}");
    for (position, word) in help.split(' ').enumerate() {
        let is_long_name = position == 0 && name.len() > HELP_COLUMN;
        if is_long_name || line.len() + 1 + word.len() > WIDTH {
            *text += &format!("{}\n", line.trim_end());
            line = " ".repeat(HELP_COLUMN);
        }
        line += &format!(" {word}");
    }
    *text += &format!("{line}\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_text_names_every_flag_that_works() {
        let text = help();
        for flag in FLAGS.iter().filter(|flag| flag.group != Group::Old) {
            assert!(
                text.contains(&format!("  --{}", flag.name)),
                "{}",
                flag.name
            );
        }
        assert!(text.contains("\nOnly in stele:\n  --stele-cache-bytes 134217728 "));
        assert!(!text.contains("experimental-"));
        assert!(text.lines().all(|line| line.len() <= WIDTH + 80));
    }

    #[test]
    fn exactly_the_flags_without_effect_are_marked() {
        let (text, command) = (help(), crate::config::command());
        let entries = text.split("\n  --").skip(1);
        let marked = entries.filter(|entry| entry.contains(NO_EFFECT));
        let in_help = Vec::from_iter(marked.filter_map(|entry| entry.split(' ').next()));
        let marked = command.get_arguments().filter(|argument| {
            let help = argument.get_help().unwrap().to_string();
            help.starts_with(NO_EFFECT)
        });
        let in_manual = Vec::from_iter(marked.filter_map(|argument| argument.get_long()));

        let ignored = crate::config::without_effect().map(|ignored| ignored.flag);
        let shown = ignored.filter(|name| flags::find(name).unwrap().group != Group::Old);
        let expected = Vec::from_iter(shown);
        assert!(expected.contains(&"max-wals") && expected.contains(&"compact-hash-check-time"));
        assert_eq!(in_help, expected);
        assert_eq!(in_manual, expected);
    }

    #[test]
    fn the_feature_gates_are_listed_by_effect() {
        let text = description(flags::FEATURE_GATES.flag);
        let (working, ignored) = text.split_once("without effect").unwrap();
        assert!(working.contains("LeaseCheckpoint=true"), "{text}");
        assert!(ignored.contains("CompactHashCheck"), "{text}");
        assert!(!ignored.contains("InitialCorruptCheck"), "{text}");
    }
}
