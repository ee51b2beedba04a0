//! The process that does the work of `stele dev`: it starts the members, loads the file, runs the
//! command and cleans up.
//!
//! Members are killed instead of stopped. Their data is thrown away, and a clean stop would only
//! add a change of leader and warnings about lost peers.

use std::ffi::OsString;
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Duration;

use clap::Parser as _;
use futures_util::future::try_join_all;
use rustix::process::{Pid, Signal, getpid, kill_process};
use serde_json::json;
use tokio::time::timeout;

use super::children::{self, Children, exit_code};
use super::load::InitialData;
use super::members::DevMember;
use super::options::Job;
use super::stderr::Stderr;
use crate::cli::client::{put_all, runtime};
use crate::cli::failure::{EXIT_ERROR, Failure};
use crate::cli::parent::ProcessIds;
use crate::cli::signals::{Signals, Stop};

/// The first argument of the supervisor's process.
pub(in crate::cli) const SUPERVISOR_ARGUMENT: &str = "supervise-dev";

/// Each signal that stops `stele dev`, and the one that the guard passes on in its place. A real
/// signal here was sent to the whole process group, as by Ctrl-C, and arrives before its stand-in.
pub(super) const STAND_INS: [(Signal, Signal); 3] = [
    (Signal::INT, Signal::USR1),
    (Signal::TERM, Signal::USR2),
    (Signal::HUP, Signal::ALARM),
];

/// A start takes about a second. This limit is for a machine that is busy with other tests.
const START_LIMIT: Duration = Duration::from_secs(60);

/// How long the command may take to exit after a signal. Docker allows us 10 s.
const COMMAND_STOP_LIMIT: Duration = Duration::from_secs(5);

/// A shell's exit codes for a command that cannot start.
const EXIT_CANNOT_RUN: u8 = 126;
const EXIT_NOT_FOUND: u8 = 127;

/// Runs the supervisor. `args` begins with [`SUPERVISOR_ARGUMENT`].
pub(in crate::cli) fn supervise(args: impl Iterator<Item = OsString>) -> ExitCode {
    let job = Job::parse_from(args);
    let run = || -> Result<u8, Failure> {
        let (stderr, written) = Stderr::start()?;
        Ok(runtime()?.block_on(async {
            let code = run(&job, &stderr).await.unwrap_or_else(|failure| {
                stderr.tell(format!("Error: {}\n", failure.text));
                failure.code
            });
            drop(stderr);
            written.await;
            code
        }))
    };
    ExitCode::from(run().unwrap_or_else(|failure| {
        eprintln!("Error: {}", failure.text);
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

async fn run(job: &Job, stderr: &Stderr) -> Result<u8, Failure> {
    let Job { dir, options, .. } = job;
    let caught = STAND_INS.map(<[Signal; 2]>::from);
    let mut signals = Signals::listen(caught.as_flattened(), Some(job.parent()))?;
    let mut supervisor = Supervisor {
        job,
        chaos_seed: options.choose_seed(),
        members: DevMember::plan(options.members, options.port, dir).map_err(failure)?,
        running: Vec::new(),
        children: Children::adopt()?,
        stderr,
    };
    DirBuilder::new().mode(0o700).create(dir).map_err(|error| {
        let dir = dir.display();
        failure(format!(
            "cannot create {dir}: {error}; set TMPDIR to a directory that you can write to"
        ))
    })?;
    let result = supervisor.work(&mut signals).await;
    clean_up(&supervisor.children, dir).and(result)
}

struct Supervisor<'a> {
    job: &'a Job,
    chaos_seed: Option<u64>,
    members: Vec<DevMember>,
    /// The process and the name of each member that has not exited.
    running: Vec<(Pid, String)>,
    children: Children,
    stderr: &'a Stderr,
}

impl Supervisor<'_> {
    /// Returns the exit code.
    async fn work(&mut self, signals: &mut Signals) -> Result<u8, Failure> {
        let starting = async {
            self.start().await?;
            self.announce().await
        };
        tokio::select! {
            // Ctrl-C also ends a running restore, which is then no error.
            biased;
            stop = signals.next() => return Ok(code_after(stop)),
            started = starting => started?,
        }
        let command = self.start_command()?;
        let stop = tokio::select! {
            code = self.wait_for(command) => return code,
            stop = signals.next() => stop,
        };
        let group = |pid| ProcessIds::of(pid).map(|ids| ids.group);
        match (stop, command) {
            (Stop::ParentExited, _) => return Ok(EXIT_ERROR),
            (_, None) => return Ok(0),
            // The command has got it too. Many programs skip their cleanup after a second one.
            (Stop::Signal(signal), Some(command))
                if signal == meaning(signal) && group(command) == group(getpid()) => {}
            (Stop::Signal(signal), Some(command)) => kill_process(command, meaning(signal))?,
        }
        let exited = timeout(COMMAND_STOP_LIMIT, self.wait_for(command)).await;
        exited.unwrap_or_else(|_| {
            let text = format!("killed the command: it still ran after {COMMAND_STOP_LIMIT:?}");
            Err(Failure::new(code_after(stop), text))
        })
    }

    /// Starts the members with the data of `--load`.
    async fn start(&mut self) -> Result<(), Failure> {
        let Some(file) = &self.job.options.load else {
            return self.start_members(self.chaos_seed).await;
        };
        let bad_file = |reason| failure(format!("cannot load {}: {reason}", file.display()));
        // Reading a pipe can block, and we must still notice signals.
        let (path, dir) = (file.clone(), self.job.dir.clone());
        let (sender, data) = tokio::sync::oneshot::channel();
        std::thread::Builder::new().spawn(move || sender.send(InitialData::read(&path, &dir)))?;
        match data.await?.map_err(bad_file)? {
            InitialData::Snapshot(file) => self.restore(&file).await?.map_err(bad_file)?,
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
                .start(&self.members, seed, self.stderr.clone())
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
    async fn announce(&self) -> Result<(), Failure> {
        let has_command = !self.job.options.command.is_empty();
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
        if self.job.json {
            let seed = self.chaos_seed;
            let object = json!({"endpoints": endpoints, "console": console, "chaos_seed": seed});
            text = format!("{object}\n");
        }
        match has_command {
            true => self.stderr.tell_now(text).await,
            // stdout may be the same full pipe as stderr.
            false => drop(std::thread::Builder::new().spawn(move || print_or_complain(&text))?),
        }
        Ok(())
    }

    fn start_command(&self) -> Result<Option<Pid>, Failure> {
        let Some((program, args)) = self.job.options.command.split_first() else {
            return Ok(None);
        };
        let endpoints = self.endpoints().join(",");
        let mut command = Command::new(program);
        command.args(args);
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
                self.stderr.tell(format!("{name}: ended with {status}\n"));
            }
        }
        Err(failure("all members have exited"))
    }
}

/// A test harness would wait for this output, so it must learn of a failure.
fn print_or_complain(text: &str) {
    if let Err(error) = io::stdout().write_all(text.as_bytes()) {
        // If stderr fails too, there is nobody left to tell.
        let _ = writeln!(io::stderr(), "cannot print the endpoints: {error}");
    }
}

/// The signal that the user has sent.
fn meaning(signal: Signal) -> Signal {
    let row = STAND_INS.iter().find(|(_, stand_in)| *stand_in == signal);
    row.map_or(signal, |(real, _)| *real)
}

pub(super) fn stand_in(signal: Signal) -> Signal {
    let row = STAND_INS.iter().find(|(real, _)| *real == signal);
    row.map_or(signal, |(_, stand_in)| *stand_in)
}

/// After a signal, the exit code that a shell reports for a process that the signal has ended.
fn code_after(stop: Stop) -> u8 {
    match stop {
        Stop::Signal(signal) => u8::try_from(128 + meaning(signal).as_raw()).unwrap_or(EXIT_ERROR),
        Stop::ParentExited => EXIT_ERROR,
    }
}

fn failure(text: impl ToString) -> Failure {
    Failure::new(EXIT_ERROR, text)
}
