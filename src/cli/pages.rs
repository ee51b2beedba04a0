//! Generates the help text, shell completions and manual pages from the commands and options.

use std::path::Path;

use clap::Command;
use clap_complete::{Shell, generate};
use clap_mangen::Man;

use crate::config;

/// The text of `stele --help`.
pub(super) fn help(tools: &Command) -> String {
    let mut text = String::from(
        "stele: a drop-in replacement for etcd, over RocksDB.\n\n\
         Usage:\n  \
         stele [serve] [flags]     start a server\n  \
         stele COMMAND ...         run a command\n  \
         stele help [COMMAND]      print this text, or the options of a command\n  \
         stele --version           print the version\n\n\
         Commands:\n",
    );
    for tool in tools.get_subcommands() {
        let about = tool.get_about().unwrap_or_default();
        text += &format!("  {:<26}{about}\n", tool.get_name());
    }
    text + "\n" + &config::help()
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
    config::command().subcommands(tools.get_subcommands())
}
