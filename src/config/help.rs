//! Generates the help text from the table of flags.

use super::flags::{FLAGS, Group};

/// The column where descriptions start. If a flag is too wide, its description goes on the next
/// line.
const HELP_COLUMN: usize = 42;

/// The column at which descriptions wrap.
const WIDTH: usize = 110;

/// The hint printed after an invalid command line.
pub const USAGE: &str = "Usage: stele [serve] [flags]\n\nAll flags and commands: stele --help\n";

/// The flag syntax, followed by all flags by group.
pub fn help() -> String {
    let mut text = String::from(
        "A server's flag is written with one dash or two, its value after a blank or an equals sign\n\
         (booleans: only after an equals sign). Each flag has an environment variable:\n\
         ETCD_ and its name in upper case, - as _. With --config-file, all options come from\n\
         that file.\n",
    );
    for (group, heading) in Group::SHOWN {
        text += &format!("\n{heading}:\n");
        for flag in FLAGS.iter().filter(|flag| flag.group == group) {
            let name = match flag.default {
                "false" if flag.kind.is_switch() => format!("  --{}", flag.name),
                "" => format!("  --{} ''", flag.name),
                default => format!("  --{} {default}", flag.name),
            };
            write_entry(&mut text, &name, flag.help);
        }
    }
    text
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
}
