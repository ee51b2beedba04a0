//! Generates the help text, shell completions and manual pages from the commands and options.

#[cfg(test)]
mod reference;

use std::path::Path;

use clap::Command;
use clap_complete::{Shell, generate};
use clap_mangen::Man;

use super::failure::EXIT_CODES;
use crate::config;

const DESCRIPTION: &str = "stele is a replicated key-value store with etcd's API. Without a \
    command, it starts a server that takes etcd's flags. Each flag has a variable, such as \
    ETCD_DATA_DIR for --data-dir. The commands that call a server take etcdctl's options and its \
    ETCDCTL_ variables.";

const EXAMPLES_AND_FILES: &str = "Examples:

stele --data-dir /var/lib/stele --stele-console=read

stele put greeting hello

stele snapshot save backup.db

Files:

/etc/default/stele has the variables of stele.service.

share/doc/stele/docs below the installation's prefix has the manual.

Exit codes:";

/// The text of `stele --help`.
pub(super) fn help(tools: &Command) -> String {
    commands(tools) + "\n" + &config::help()
}

/// The text of `stele -h`, which fits a screen.
pub(super) fn short_help(tools: &Command) -> String {
    commands(tools) + "\nThe server takes etcd's flags. `stele --help` lists them all.\n"
}

fn commands(tools: &Command) -> String {
    let mut text = String::from(
        "stele: a drop-in replacement for etcd, over RocksDB.\n\n\
         Usage:\n  \
         stele [serve] [flags]     start a server\n  \
         stele COMMAND ...         run a command\n  \
         stele help [COMMAND]      print all flags, or the options of a command\n  \
         stele --version           print the version\n\n\
         Commands:\n",
    );
    for tool in tools.get_subcommands() {
        let about = tool.get_about().unwrap_or_default();
        text += &format!("  {:<26}{about}\n", tool.get_name());
    }
    text
}

/// Generates the completion script for the given shell.
pub(super) fn completion(tools: &Command, shell: Shell) -> String {
    let mut text = Vec::new();
    generate(shell, &mut whole(tools), "stele", &mut text);
    String::from_utf8_lossy(&text).into_owned()
}

/// The manual page, in roff.
pub(super) fn manual(tools: &Command) -> std::io::Result<String> {
    let mut text = Vec::new();
    Man::new(whole(tools).disable_help_subcommand(true)).render(&mut text)?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// Writes the server's manual page, and one for each command, into `dir`.
pub(super) fn write_manuals(tools: &Command, dir: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(dir)?;
    clap_mangen::generate_to(whole(tools), dir)
}

/// The server's options, with the tools as subcommands.
fn whole(tools: &Command) -> Command {
    let codes = EXIT_CODES.map(|(code, meaning)| format!("\n\n{code}: {meaning}"));
    config::command()
        .override_usage("stele [serve] [FLAGS]\nstele COMMAND ...")
        .long_about(DESCRIPTION)
        .after_long_help(EXAMPLES_AND_FILES.to_owned() + &codes.concat())
        .subcommands(tools.get_subcommands())
}
