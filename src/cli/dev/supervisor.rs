//! The process that does the work of `stele dev`: it starts the members, loads the file, runs the
//! command and cleans up.
//!
//! Members are killed instead of stopped. Their data is thrown away, and a clean stop would only
//! add a change of leader and warnings about lost peers.

use std::ffi::OsString;
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use clap::Parser;
use futures_util::future::try_join_all;
use rustix::process::{Pid, Signal, getpid, kill_process, setpgid};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::children::{self, Children, StopSignals, exit_code};
use super::load::InitialData;
use super::members::{DevMember, tell};
use super::options::DevOptions;
use crate::cli::client::{put_all, runtime};
use crate::cli::failure::{EXIT_ERROR, Failure};
use crate::cli::parent::{Parent, ProcessIds};
use crate::cli::print;

/// The first argument of the supervisor's process.
pub(in crate::cli) const SUPERVISOR_ARGUMENT: &str = "supervise-dev";

/// A start takes about a second. This limit is for a machine that is busy with other tests.
const START_LIMIT: Duration = Duration::from_secs(60);

/// How long the command may take to exit after a signal. Docker allows us 10 s.
const COMMAND_STOP_LIMIT: Duration = Duration::from_secs(5);

/// How long to wait at the end for a slow reader of the members' last log lines.
const LOG_LIMIT: Duration = Duration::from_secs(2);

/// A shell's exit codes for a command that cannot start.
const EXIT_CANNOT_RUN: u8 = 126;
const EXIT_NOT_FOUND: u8 = 127;

/// Started by `stele dev`; not for direct use.
#[derive(Debug, Parser)]
struct Arguments {
    parent: i32,
    dir: PathBuf,
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    options: DevOptions,
}

/// Runs the supervisor. `args` begins with [`SUPERVISOR_ARGUMENT`].
pub(in crate::cli) fn supervise(args: impl Iterator<Item = OsString>) -> ExitCode {
    let arguments = Arguments::parse_from(args);
    let run = || runtime()?.block_on(run(&arguments));
    ExitCode::from(run().unwrap_or_else(|failure| {
        tell(&format!("Error: {}\n", failure.text));
        failure.code
    }))
}

/// Kills all descendants, then removes the directory if it exists.
pub(super) fn clean_up(children: &Children, dir: &Path) -> Result<(), Failure> {
    children.kill_all()?;
    match dir.exists() {
        true => fs::remove_dir_all(dir)
            .map_err(|error| failure(format!("cannot remove {}: {error}", dir.display()))),
        false => Ok(()),
    }
}

async fn run(arguments: &Arguments) -> Result<u8, Failure> {
    let Arguments { dir, options, .. } = arguments;
    let parent = Pid::from_raw(arguments.parent).map_or(Parent::Exited, Parent::Running);
    let mut signals = StopSignals::listen()?;
    // Leave the group of `stele dev`, so that we can clean up if that whole group is killed.
    let callers_group = ProcessIds::of(getpid()).map_or(0, |ids| ids.group);
    setpgid(None, None)?;
    // One channel for all threads that copy logs. Nothing is sent: it closes when the last ends.
    let (logging, mut logs) = mpsc::channel(1);
    let mut supervisor = Supervisor {
        arguments,
        chaos_seed: options.choose_seed(),
        callers_group,
        members: DevMember::plan(options.members, options.port, dir).map_err(failure)?,
        running: Vec::new(),
        children: Children::adopt()?,
        logging,
    };
    DirBuilder::new().mode(0o700).create(dir).map_err(|error| {
        let dir = dir.display();
        failure(format!(
            "cannot create {dir}: {error}; set TMPDIR to a directory that you can write to"
        ))
    })?;
    let result = tokio::select! {
        result = supervisor.work(&mut signals) => result,
        () = parent.exited() => Ok(EXIT_ERROR),
    };
    let cleaned = clean_up(&supervisor.children, dir);
    drop(supervisor);
    // After a timeout, stderr is blocked and cannot take a report of that.
    let _ = timeout(LOG_LIMIT, logs.recv()).await;
    cleaned.and(result)
}

struct Supervisor<'a> {
    arguments: &'a Arguments,
    chaos_seed: Option<u64>,
    /// The process group of `stele dev`, or 0 if it is unknown.
    callers_group: i32,
    members: Vec<DevMember>,
    /// The process and the name of each member that has not exited.
    running: Vec<(Pid, String)>,
    children: Children,
    logging: mpsc::Sender<()>,
}

impl Supervisor<'_> {
    /// Returns the exit code.
    async fn work(&mut self, signals: &mut StopSignals) -> Result<u8, Failure> {
        tokio::select! {
            started = self.start() => started?,
            signal = signals.next() => return Ok(code_after(signal)),
        }
        self.announce();
        let command = self.start_command()?;
        let signal = tokio::select! {
            code = self.wait_for(command) => return code,
            signal = signals.next() => signal,
        };
        let Some(command) = command else {
            return Ok(0);
        };
        // A terminal sends its Ctrl-C to the command too. Many programs skip their cleanup if they
        // get a second one.
        let has_terminal = |ids: ProcessIds| ids.group == ids.foreground_group;
        if signal != Signal::INT || !ProcessIds::of(command).is_some_and(has_terminal) {
            kill_process(command, signal)?;
        }
        let exited = timeout(COMMAND_STOP_LIMIT, self.wait_for(Some(command))).await;
        exited.unwrap_or_else(|_| {
            let text = format!("killed the command: it still ran after {COMMAND_STOP_LIMIT:?}");
            Err(Failure::new(code_after(signal), text))
        })
    }

    /// Starts the members with the data of `--load`.
    async fn start(&mut self) -> Result<(), Failure> {
        let Some(file) = &self.arguments.options.load else {
            return self.start_members(self.chaos_seed).await;
        };
        let bad_file = |reason| failure(format!("cannot load {}: {reason}", file.display()));
        // Reading a pipe can block, and we must still notice signals.
        let (path, (sender, data)) = (file.clone(), tokio::sync::oneshot::channel());
        std::thread::Builder::new().spawn(move || sender.send(InitialData::read(&path)))?;
        match data.await?.map_err(bad_file)? {
            InitialData::Snapshot => self.restore(file).await?.map_err(bad_file)?,
            InitialData::Keys(pairs) => {
                // Faults must not hit these writes, so chaos begins with a second start.
                self.start_members(None).await?;
                let written = put_all(self.members[0].url(), pairs).await;
                written.map_err(bad_file)?;
                if self.chaos_seed.is_none() {
                    return Ok(());
                }
                self.children.kill_all()?;
            }
        }
        self.start_members(self.chaos_seed).await
    }

    /// Creates each member's data directory from a snapshot. The inner error is about the file.
    async fn restore(&mut self, file: &Path) -> io::Result<Result<(), String>> {
        for member in &self.members {
            // A restore prints one line, which fits into the pipe.
            let (mut output, writer) = io::pipe()?;
            children::start(member.restore(&self.members, file)?.stderr(writer))?;
            let (_, status) = self.children.next_exit().await?;
            if !status.success() {
                let mut text = String::new();
                output.read_to_string(&mut text)?;
                return Ok(Err(match text.trim().trim_start_matches("Error: ") {
                    "" => format!("the restore ended with {status}"),
                    reason => reason.to_owned(),
                }));
            }
        }
        Ok(Ok(()))
    }

    /// Starts all members, and waits until each serves clients.
    async fn start_members(&mut self, chaos_seed: Option<u64>) -> Result<(), Failure> {
        self.running.clear();
        let mut starting = Vec::new();
        for (member, index) in self.members.iter().zip(0..) {
            let seed = chaos_seed.map(|seed| seed.wrapping_add(index));
            let (pid, is_ready) = member
                .start(&self.members, seed, self.logging.clone())
                .map_err(|error| failure(format!("cannot start {}: {error}", member.name)))?;
            self.running.push((pid, member.name.clone()));
            starting.push(is_ready);
        }
        match timeout(START_LIMIT, try_join_all(starting)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(failure("a member exited while starting; see its log above")),
            Err(_) => Err(failure(format!(
                "the members do not serve clients after {START_LIMIT:?}"
            ))),
        }
    }

    fn endpoints(&self) -> Vec<&str> {
        self.members.iter().map(DevMember::url).collect()
    }

    /// Prints where the members are. If there is a command, stdout is left to it.
    fn announce(&self) {
        let has_command = !self.arguments.options.command.is_empty();
        let (endpoints, first) = (self.endpoints(), self.members[0].url());
        let console = format!("{first}/console/");
        let mut text = format!("Endpoints:  {}\n", endpoints.join(","));
        text += &format!("Console:    {console}\n");
        if let Some(seed) = self.chaos_seed {
            text += &format!("Chaos seed: {seed} (repeat it with --chaos {seed})\n");
        }
        if !has_command {
            text += &format!(
                "\nTry one of these, which set the key foo to bar:\n  \
                 curl {first}/v3/kv/put -d '{{\"key\":\"Zm9v\",\"value\":\"YmFy\"}}'\n  \
                 etcdctl --endpoints {first} put foo bar\n\n\
                 Ctrl-C stops the server and deletes its data.\n"
            );
        }
        if self.arguments.json {
            let seed = self.chaos_seed;
            let object = json!({"endpoints": endpoints, "console": console, "chaos_seed": seed});
            text = format!("{object}\n");
        }
        match has_command {
            true => tell(&text),
            false => drop(print(&text)),
        }
    }

    fn start_command(&self) -> Result<Option<Pid>, Failure> {
        let Some((program, args)) = self.arguments.options.command.split_first() else {
            return Ok(None);
        };
        let endpoints = self.endpoints().join(",");
        let mut command = Command::new(program);
        command.args(args).process_group(self.callers_group);
        command.env("ETCD_ENDPOINTS", &endpoints);
        command.env("ETCDCTL_ENDPOINTS", &endpoints);
        children::start(&mut command).map(Some).map_err(|error| {
            let code = match error.kind() {
                ErrorKind::NotFound => EXIT_NOT_FOUND,
                _ => EXIT_CANNOT_RUN,
            };
            Failure::new(code, format!("cannot run {program:?}: {error}"))
        })
    }

    /// Waits for the command's exit code. A test may remove or kill members, so this fails only
    /// when none is left.
    async fn wait_for(&mut self, command: Option<Pid>) -> Result<u8, Failure> {
        while !self.running.is_empty() {
            let (pid, status) = self.children.next_exit().await?;
            if Some(pid) == command {
                return Ok(exit_code(status));
            }
            if let Some(index) = self.running.iter().position(|(member, _)| *member == pid) {
                let (_, name) = self.running.remove(index);
                tell(&format!("{name}: ended with {status}\n"));
            }
        }
        Err(failure("all members have exited"))
    }
}

/// The exit code that a shell reports for a process that this signal has ended.
fn code_after(signal: Signal) -> u8 {
    u8::try_from(128 + signal.as_raw()).unwrap_or(EXIT_ERROR)
}

fn failure(text: impl ToString) -> Failure {
    Failure::new(EXIT_ERROR, text)
}
