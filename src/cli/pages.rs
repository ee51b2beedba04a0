//! Texts that are generated from all commands and options: help, completions for
//! shells, and manual pages.

use std::path::Path;

use clap::{Command, CommandFactory};
use clap_complete::{Shell, generate};
use clap_mangen::Man;

use super::tools::Tools;
use crate::config;

/// The text of `stele --help`.
pub(super) fn help() -> String {
    let mut text = String::from(
        "stele: a drop-in replacement for etcd, over RocksDB.\n\n\
         Usage:\n  \
         stele [serve] [flags]     start a server\n  \
         stele COMMAND ...         run a command\n  \
         stele help [COMMAND]      print this text, or the options of a command\n  \
         stele --version           print the version\n\n\
         Commands:\n",
    );
    for tool in Tools::command().get_subcommands() {
        let about = tool.get_about().unwrap_or_default();
        text += &format!("  {:<26}{about}\n", tool.get_name());
    }
    text + "\n" + &config::help()
}

/// The script that makes `shell` complete `stele`.
pub(super) fn completion(shell: Shell) -> String {
    let mut text = Vec::new();
    generate(shell, &mut whole(), "stele", &mut text);
    String::from_utf8_lossy(&text).into_owned()
}

/// The manual page, in roff.
pub(super) fn manual() -> std::io::Result<String> {
    let mut text = Vec::new();
    Man::new(whole().disable_help_subcommand(true)).render(&mut text)?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// Writes the server's manual page, and one for each command, into `dir`.
pub(super) fn write_manuals(dir: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(dir)?;
    clap_mangen::generate_to(whole(), dir)
}

/// The server's options, with the tools as subcommands.
fn whole() -> Command {
    let tools = Tools::command();
    tools
        .get_subcommands()
        .cloned()
        .fold(config::command(), Command::subcommand)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_and_tools_are_completed_and_described() {
        let completion = completion(Shell::Bash);
        for word in [
            "--listen-client-urls",
            "snapshot",
            "--initial-cluster-token",
        ] {
            assert!(completion.contains(word), "{word}");
        }
        let manual = manual().unwrap();
        assert!(
            manual.contains("\\-\\-auto\\-compaction\\-mode"),
            "{manual}"
        );
    }
}
