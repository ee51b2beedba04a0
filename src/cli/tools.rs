//! The list of subcommands. If etcdctl or etcdutl has the same command, the options, outputs and
//! exit codes are theirs.

use std::ffi::OsString;
use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::error::{ContextKind, ErrorKind};
use clap::{Command, CommandFactory, Parser, Subcommand};

use super::archive::ArchiveTool;
use super::client::fault::{self, FaultTool};
use super::client::{
    CheckTool, ClientOptions, DeleteOptions, GetOptions, HistoryOptions, LeaseTool, PutOptions,
    QuotaTool, RestoreRangeOptions, SaveOptions, StatusOptions, TopOptions, TxnOptions,
    WatchOptions,
};
use super::convert::ConvertOptions;
use super::dev::{self, DevOptions};
use super::failure::{EXIT_BAD_ARGS, EXIT_BAD_FEATURE, EXIT_ERROR, Failure, check_exists};
use super::health::HealthOptions;
use super::inspect::{self, InspectOptions};
use super::print::Form;
use super::restore::RestoreOptions;
use super::signals::interrupt;
use super::snapshot_path::SnapshotPath;
use super::{arguments, pages, print, unknown};
use crate::formats::snapshot::{self, SnapshotFile};
use crate::formats::wal::first_index;
use crate::logging::escape_controls;
use crate::node::SERVER_VERSION;
use crate::state::mvcc;
use crate::state::storage::data_dir::DataDir;
use crate::state::storage::{Engine, IncompleteState, RewriteScope, Settings, open_data_dir};

/// Works on running members, snapshots and data directories.
#[derive(Debug, Parser)]
#[command(infer_subcommands = true)]
pub(super) struct Tools {
    /// Output format: fields, json, simple, table [default: simple]
    #[arg(short = 'w', long, global = true)]
    write_out: Option<String>,
    /// Ignored, for compatibility with etcdutl: a directory in use is refused at once
    #[arg(long, global = true, hide = true)]
    timeout: Option<String>,
    #[command(subcommand)]
    tool: Tool,
}

// The aliases keep abbreviations working that later subcommands would make ambiguous.
#[derive(Debug, Subcommand)]
enum Tool {
    /// Writes a key
    Put(PutOptions),
    /// Prints a key or a range of keys
    Get(GetOptions),
    /// Deletes a key or a range of keys
    Del(DeleteOptions),
    /// Runs a transaction from stdin: compares, then requests for success and for failure
    Txn(TxnOptions),
    /// Prints the changes of a key or a range of keys as they happen
    Watch(WatchOptions),
    /// Grants, renews, shows and revokes leases
    #[command(subcommand)]
    Lease(LeaseTool),
    /// Lists the last revisions that changed a prefix, to find the one before a mistake
    History(HistoryOptions),
    /// Shows each endpoint's role, lag, space and trouble; in a pipe or with -w, prints what
    /// `etcdctl endpoint status` does
    Status(StatusOptions),
    /// Starts a throwaway server or cluster for development and tests
    Dev(DevOptions),
    /// Saves, checks and restores snapshots
    #[command(subcommand, infer_subcommands = true, alias = "s")]
    Snapshot(SnapshotTool),
    /// Lists, restores, verifies and prunes the continuous backup of --stele-archive
    #[command(subcommand)]
    Archive(ArchiveTool),
    /// Prints the hash of the keys and their history in a snapshot file
    #[command(alias = "h")]
    Hashkv {
        /// The snapshot file
        file: PathBuf,
        /// The last revision to include; 0: all
        #[arg(long, default_value_t = 0)]
        rev: i64,
    },
    /// Shows the content of a snapshot file or of a stopped member's data directory
    Inspect(InspectOptions),
    /// Puts keys on a running member back as they were at an earlier revision
    #[command(aliases = ["r", "re", "res"])]
    RestoreRange(RestoreRangeOptions),
    /// Shows the largest prefixes, the hottest keys or the last conflicts of a running member
    #[command(alias = "t")]
    Top(TopOptions),
    /// Sets, lists and removes quotas on key prefixes
    #[command(subcommand)]
    Quota(QuotaTool),
    /// Adds, lists and clears rules that inject faults; needs a server with --stele-faults
    #[command(subcommand)]
    Fault(FaultTool),
    /// Remembers all keys and leases for `reset`; needs a server with --stele-faults
    Mark(ClientOptions),
    /// Puts keys and leases back to the mark; needs a server with --stele-faults
    Reset(ClientOptions),
    /// Checks a running cluster for differing data, or before a move from etcd
    #[command(subcommand)]
    Check(CheckTool),
    /// Converts the data directory of a stopped member to etcd's format
    Convert(ConvertOptions),
    /// Frees the disk space of overwritten and deleted keys
    #[command(aliases = ["d", "de"])]
    Defrag {
        /// The data directory of a stopped member
        #[arg(long)]
        data_dir: PathBuf,
    },
    /// Checks the health of the member in this container
    Healthcheck(HealthOptions),
    /// Prints the completion script for a shell
    #[command(alias = "co")]
    Completion {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Prints the manual page
    #[command(aliases = ["m", "ma"])]
    Man {
        /// Write a page for each command into this directory instead
        #[arg(long)]
        out_dir: Option<PathBuf>,
    },
    /// Prints the versions of stele and of the etcd that it replaces
    Version,
}

#[derive(Debug, Subcommand)]
enum SnapshotTool {
    /// Saves a snapshot of a running member to a file. If the member cannot confirm that its state
    /// is current, saves it as FILE.unconfirmed-CHECKSUM instead, and fails
    #[command(override_usage = "stele snapshot save [OPTIONS] <FILE>")]
    Save(SaveOptions),
    /// Prints the hash, revision, key count and size of a snapshot file
    #[command(override_usage = "stele snapshot status [OPTIONS] <FILE>")]
    Status(SnapshotPath),
    /// Creates a data directory for a member of a new cluster. FILE is a snapshot file, an
    /// archive's URL, or a stopped member's data directory, which may be damaged
    #[command(override_usage = "stele snapshot restore [OPTIONS] <FILE>")]
    Restore(RestoreOptions),
}

/// Whether there is a subcommand with this name.
pub(super) fn has(name: &str) -> bool {
    Tools::command()
        .get_subcommands()
        .any(|tool| tool.get_name() == name)
}

/// The text of `stele --help`.
pub(super) fn help() -> String {
    pages::help(&Tools::command())
}

pub(super) fn short_help() -> String {
    pages::short_help(&Tools::command())
}

/// Runs a subcommand. `args` begins with the program's name.
pub(super) fn run(args: &[OsString]) -> ExitCode {
    if let Some(program) = program_of_watch(args) {
        eprintln!(
            "Error: watch cannot run the program {program:?}; use etcdctl for that. If it is a \
             range end, put -- before the key"
        );
        return ExitCode::from(EXIT_BAD_ARGS);
    }
    let tools: Tools = match arguments::parse(args.to_vec()) {
        Ok(tools) => tools,
        Err(mut error) if error.use_stderr() => {
            if error.kind() == ErrorKind::InvalidSubcommand
                && let Some(word) = error.get(ContextKind::InvalidSubcommand)
            {
                return refuse_unknown(args, &word.to_string());
            }
            unknown::option::improve_tip(arguments::command_name(args).as_deref(), &mut error);
            eprint!("{}", escape_controls(&error.to_string()));
            return ExitCode::from(usage_exit_code(args, &error));
        }
        // clap reports `--help` as an error.
        Err(error) => return print(&error.to_string()),
    };
    match tools.run() {
        Ok(text) => print(&escape_controls(&text)),
        Err(failure) => {
            // Without a text, another process has reported the failure.
            if !failure.text.is_empty() {
                eprintln!("Error: {}", escape_controls(&failure.text));
            }
            ExitCode::from(failure.code)
        }
    }
}

/// Reports that `word`, one of `args`, is not a command.
pub(super) fn refuse_unknown(args: &[OsString], word: &str) -> ExitCode {
    let root = Tools::command().subcommands(["serve", "help"].map(Command::new));
    // `help lease grnat` gets the same answer as `lease grnat`.
    let args = Vec::from_iter(args.iter().filter(|arg| *arg != "help").cloned());
    eprintln!("Error: {}", unknown::command::message(&root, &args, word));
    ExitCode::from(EXIT_ERROR)
}

/// etcdctl's `txn` and `lease` tell a wrong positional argument from a wrong option.
fn usage_exit_code(args: &[OsString], error: &clap::Error) -> u8 {
    let argument = error.get(ContextKind::InvalidArg).map(ToString::to_string);
    let is_positional = argument.is_some_and(|name| !name.starts_with('-'));
    match arguments::command_name(args).as_deref() {
        Some("txn" | "lease") if is_positional => EXIT_BAD_ARGS,
        _ => EXIT_ERROR,
    }
}

/// Finds the program in etcdctl's `watch KEY -- PROGRAM`. clap would take it for a range end.
fn program_of_watch(args: &[OsString]) -> Option<String> {
    let (command, rest) = args.split_at(args.iter().position(|arg| arg == "--")?);
    let program = rest.get(1)?.to_string_lossy().into_owned();
    let tools: Tools = arguments::parse(command.to_vec()).ok()?;
    matches!(tools.tool, Tool::Watch(_)).then_some(program)
}

impl Tools {
    /// Returns the text for stdout.
    fn run(self) -> Result<String, Failure> {
        // `dev` passes the signals on to its children.
        if !matches!(self.tool, Tool::Dev(_)) {
            interrupt::listen_as_first_process();
        }

        let is_like_etcdctl = matches!(
            self.tool,
            Tool::Put(_)
                | Tool::Get(_)
                | Tool::Del(_)
                | Tool::Txn(_)
                | Tool::Watch(_)
                | Tool::Lease(_)
                | Tool::Status(_)
        );
        let variable = std::env::var("ETCDCTL_WRITE_OUT").ok();
        let variable = variable.filter(|name| is_like_etcdctl && !name.is_empty());
        let chosen = self.write_out.or(variable);
        let form = Form::parse(chosen.as_deref().unwrap_or("simple"))
            .ok_or_else(|| Failure::new(EXIT_BAD_FEATURE, "unsupported output format"));
        match self.tool {
            Tool::Put(options) => options.run(is_json(form?, "put")?),
            Tool::Get(options) => {
                options.run(supported(form?, "get", &["simple", "fields", "json"])?)
            }
            Tool::Del(options) => options.run(is_json(form?, "del")?),
            Tool::Watch(options) => options.run(is_json(form?, "watch")?),
            Tool::Txn(options) => options.run(is_json(form?, "txn")?),
            Tool::Lease(tool) => tool.run(is_json(form?, "lease")?),
            Tool::History(options) => options.run(is_json(form?, "history")?),
            Tool::Status(options) if chosen.is_none() && std::io::stdout().is_terminal() => {
                options.run_on_terminal()
            }
            Tool::Status(options) => {
                options.run(supported(form?, "status", &["simple", "table", "json"])?)
            }
            Tool::Dev(options) => match dev::run(&options, is_json(form?, "dev")?)? {
                0 => Ok(String::new()),
                code => Err(Failure::new(code, "")),
            },
            Tool::Snapshot(SnapshotTool::Save(options)) => options.run(),
            Tool::Snapshot(SnapshotTool::Status(path)) => {
                let path = path.existing("snapshot status")?;
                Ok(form?.status(&SnapshotFile::open(path, false)?.status()?))
            }
            Tool::Snapshot(SnapshotTool::Restore(options)) => options.run(),
            Tool::Archive(tool) => tool.run(is_json(form?, "archive")?),
            Tool::Hashkv { file, rev } => {
                check_exists(&file)?;
                Ok(form?.hash_kv(&snapshot::hash_kv(&SnapshotFile::open(&file, false)?, rev)?))
            }
            Tool::Inspect(options) => {
                inspect::run(options, is_json(form?, "inspect")?).map(|()| String::new())
            }
            Tool::RestoreRange(options) => options.run(),
            Tool::Top(options) => options.run(is_json(form?, "top")?),
            Tool::Quota(tool) => tool.run(is_json(form?, "quota")?),
            Tool::Fault(tool) => tool.run(is_json(form?, "fault")?),
            Tool::Mark(client) => fault::mark(&client, is_json(form?, "mark")?),
            Tool::Reset(client) => fault::reset(&client, is_json(form?, "reset")?),
            Tool::Check(tool) => tool.run(),
            Tool::Convert(options) => options.run(),
            Tool::Defrag { data_dir } => defragment(&data_dir),
            Tool::Healthcheck(options) => options.run(),
            Tool::Completion { shell } => Ok(pages::completion(&Tools::command(), shell)),
            Tool::Man { out_dir: None } => Ok(pages::manual(&Tools::command())?),
            Tool::Man { out_dir: Some(dir) } => pages::write_manuals(&Tools::command(), &dir)
                .map(|()| String::new())
                .map_err(|error| Failure::new(EXIT_ERROR, format!("{}: {error}", dir.display()))),
            Tool::Version => {
                let api = SERVER_VERSION.rsplit_once('.').map_or("", |(api, _)| api);
                Ok(format!(
                    "etcdutl version: {SERVER_VERSION}\nAPI version: {api}\nstele version: {}\n",
                    env!("CARGO_PKG_VERSION")
                ))
            }
        }
    }
}

/// Whether JSON was requested. Fails for formats other than simple and JSON.
fn is_json(form: Form, tool: &str) -> Result<bool, Failure> {
    Ok(supported(form, tool, &["simple", "json"])? == Form::Json)
}

/// Refuses a format that is not among the tool's `names`.
fn supported(form: Form, tool: &str, names: &[&str]) -> Result<Form, Failure> {
    if names.iter().any(|name| Form::parse(name) == Some(form)) {
        return Ok(form);
    }
    let (last, others) = names.split_last().expect("a tool has a format");
    let others = others.join(", ");
    let text = format!("unsupported output format: {tool} supports only {others} and {last}");
    Err(Failure::new(EXIT_BAD_FEATURE, text))
}

fn defragment(dir: &Path) -> Result<String, Failure> {
    check_exists(dir)?;
    let dir = open_data_dir(dir)?;
    if let Some(state) = IncompleteState::find(&dir.state_dir())? {
        return Err(state.refusal("start the server on it first").into());
    }

    if dir.has_tables()? {
        check_manifest_is_whole(&dir)?;
    }

    let engine = Engine::open(&dir.state_dir(), &Settings::default())?;
    engine.rewrite(RewriteScope::All, u64::MAX)?;
    engine.flush()?;
    // etcdutl prints the same text to stderr.
    eprintln!("finished defragmenting directory {}", dir.path().display());
    Ok(String::new())
}

/// Opening the store for writing deletes every file that only the lost end of its manifest lists. The
/// server first checks that the raft log can restore their content.
fn check_manifest_is_whole(dir: &DataDir) -> Result<(), Failure> {
    let engine = Engine::open_read_only(&dir.state_dir(), &Settings::default())?;
    let applied = mvcc::applied_in(&engine)?;
    // A log in `--wal-dir` is not found.
    let log_start = first_index(&dir.wal_dir(None))?;

    let problem = if !engine.has_whole_manifest()? {
        "the store's MANIFEST has an unreadable record"
    } else if log_start.is_some_and(|start| start > applied.index) {
        "the store ends before the raft log begins, so its MANIFEST may be truncated"
    } else {
        return Ok(());
    };
    let path = dir.path().display();
    let text = format!("{path}: {problem}; start the server on it first");
    Err(Failure::new(EXIT_ERROR, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// clap checks this only in its own debug build.
    #[test]
    fn no_two_arguments_of_a_command_have_the_same_id() {
        let mut commands = vec![Tools::command()];
        while let Some(command) = commands.pop() {
            let mut ids = std::collections::HashSet::new();
            for id in command.get_arguments().map(clap::Arg::get_id) {
                assert!(ids.insert(id), "{} has {id} twice", command.get_name());
            }
            commands.extend(command.get_subcommands().cloned());
        }
    }

    #[test]
    fn options_and_tools_are_completed_and_described() {
        let completion = pages::completion(&Tools::command(), clap_complete::Shell::Bash);
        assert!(completion.contains("--listen-client-urls") && completion.contains("snapshot"));
        assert!(completion.contains("--initial-cluster-token"));
        let manual = pages::manual(&Tools::command()).unwrap();
        assert!(manual.contains(r"\-\-auto\-compaction\-mode"), "{manual}");
    }
}
