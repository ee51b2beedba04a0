//! The supervisor's members and its command: starts them, waits for them and kills them.
//!
//! Members are killed instead of stopped. Their data is thrown away, and a clean stop would only
//! add a change of leader and warnings about lost peers.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread::JoinHandle;
use std::time::Duration;

use futures_util::future::try_join_all;
use rustix::process::Pid;
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

use super::children::{self, Children, exit_code};
use super::control::{self, DevControlRequest};
use super::load::InitialData;
use super::members::{DevMember, Verbosity};
use super::options::Job;
use super::record::RunRecord;
use super::stderr::Stderr;
use crate::api::rpc::faults::place::FaultPlace;
use crate::cli::client::put_all;
use crate::cli::failure::{EXIT_ERROR, Failure};

/// A start takes about a second. This limit is for a machine that is busy with other tests.
const START_LIMIT: Duration = Duration::from_secs(60);

/// A shell's exit codes for a command that cannot start.
const EXIT_CANNOT_RUN: u8 = 126;
const EXIT_NOT_FOUND: u8 = 127;

/// The server options that `--load` depends on.
const LOAD_OPTIONS: [&str; 2] = ["--quota-backend-bytes", "--max-request-bytes"];

pub(super) struct DevCluster<'a> {
    pub(super) job: &'a Job,
    pub(super) stderr: &'a Stderr,
    pub(super) chaos_seed: Option<u64>,
    pub(super) members: Vec<DevMember>,
    /// The command's process, until it has exited.
    pub(super) command: Option<Pid>,
    children: &'a mut Children,
    control_socket: UnixListener,
    /// The process of each member that has not exited, by the member's position.
    running: BTreeMap<usize, Pid>,
    /// The members that a test has killed with `--kill`, and may start again.
    killed: BTreeSet<usize>,
    records: Vec<JoinHandle<RunRecord>>,
}

#[derive(Clone, Copy)]
enum StartPurpose<'a> {
    /// No faults and no TLS.
    Loading,
    Serving(&'a [FaultPlace]),
}

enum SnapshotLoadError {
    /// The restore process failed for this reason, which is usually about the file.
    BadFile(String),
    /// The restore process could not be started or waited for.
    Io(io::Error),
}

impl From<io::Error> for SnapshotLoadError {
    fn from(error: io::Error) -> SnapshotLoadError {
        SnapshotLoadError::Io(error)
    }
}

impl<'a> DevCluster<'a> {
    pub(super) fn new(
        job: &'a Job,
        stderr: &'a Stderr,
        children: &'a mut Children,
    ) -> Result<DevCluster<'a>, Failure> {
        Ok(DevCluster {
            job,
            stderr,
            chaos_seed: job.options.choose_seed(),
            members: DevMember::plan(&job.options, &job.dir).map_err(failure)?,
            command: None,
            children,
            control_socket: control::listen(&job.dir)?,
            running: BTreeMap::new(),
            killed: BTreeSet::new(),
            records: Vec::new(),
        })
    }

    /// Gives the members' directories the data of `--load`.
    pub(super) async fn load(&mut self) -> Result<(), Failure> {
        let Some(file) = &self.job.options.load else {
            return Ok(());
        };
        let bad_file = |reason| failure(format!("cannot load {}: {reason}", file.display()));
        // Reading a pipe can block, and we must still notice signals.
        let path = file.clone();
        let dir = self.job.dir.clone();
        let (sender, data) = tokio::sync::oneshot::channel();
        std::thread::Builder::new().spawn(move || sender.send(InitialData::read(&path, &dir)))?;
        match data.await?.map_err(bad_file)? {
            InitialData::Snapshot(file) => match self.restore(&file).await {
                Ok(()) => Ok(()),
                Err(SnapshotLoadError::BadFile(reason)) => Err(bad_file(reason)),
                Err(SnapshotLoadError::Io(error)) => Err(error.into()),
            },
            InitialData::Keys(pairs) => {
                self.start_members(0..self.members.len(), StartPurpose::Loading)
                    .await?;
                let written = put_all(&self.members[0].loading_url(), pairs).await;
                written.map_err(bad_file)?;
                self.stop().map(drop)
            }
        }
    }

    /// Creates each member's data directory from a snapshot.
    async fn restore(&mut self, file: &Path) -> Result<(), SnapshotLoadError> {
        for member in &self.members {
            // A restore prints one line, which fits into the pipe.
            let (mut output, writer) = io::pipe()?;
            children::start(member.restore(&self.members, file)?.stderr(writer))?;
            let (_, status) = self.children.next_exit().await?;
            if !status.success() {
                let mut text = String::new();
                output.read_to_string(&mut text)?;
                let reason = match text.trim().trim_start_matches("Error: ") {
                    "" => format!("the restore ended with {status}"),
                    reason => reason.to_owned(),
                };
                return Err(SnapshotLoadError::BadFile(reason));
            }
        }
        Ok(())
    }

    /// Starts all members, and waits until each serves clients.
    pub(super) async fn start(&mut self, plan: &[FaultPlace]) -> Result<(), Failure> {
        self.start_members(0..self.members.len(), StartPurpose::Serving(plan))
            .await
    }

    /// Starts these members. Waits until they serve clients, unless too few run to form a quorum.
    async fn start_members(
        &mut self,
        positions: impl IntoIterator<Item = usize>,
        purpose: StartPurpose<'_>,
    ) -> Result<(), Failure> {
        let verbosity = match purpose {
            StartPurpose::Serving(_) if self.job.options.trace => Verbosity::Calls,
            StartPurpose::Serving(_) if !self.job.options.explore => Verbosity::Warnings,
            _ => Verbosity::Errors,
        };
        let mut starting = Vec::new();
        for position in positions {
            let member = &self.members[position];
            let options = self.options_of(position, purpose);
            let started = member
                .start(&self.members, &options, self.stderr.clone(), verbosity)
                .map_err(|error| failure(format!("cannot start {}: {error}", member.name)))?;
            self.running.insert(position, started.pid);
            self.killed.remove(&position);
            self.records.extend(started.records);
            starting.push(started.is_ready);
        }

        let has_quorum = self.running.len() > self.members.len() / 2;
        if !has_quorum {
            return Ok(());
        }
        match timeout(START_LIMIT, try_join_all(starting)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(failure("a member exited while starting; see its log above")),
            Err(_) => Err(failure(format!(
                "the members do not serve clients after {START_LIMIT:?}"
            ))),
        }
    }

    fn options_of(&self, position: usize, purpose: StartPurpose<'_>) -> Vec<String> {
        let member = &self.members[position];
        let given = &self.job.options;
        let urls = |listened: String, advertised: String| {
            vec![
                format!("--listen-client-urls={listened}"),
                format!("--advertise-client-urls={advertised}"),
            ]
        };
        let passed = given.server_options.iter().cloned();
        let StartPurpose::Serving(plan) = purpose else {
            let mut options = urls(member.loading_url(), member.loading_url());
            let affects_load =
                |option: &String| LOAD_OPTIONS.iter().any(|name| option.starts_with(name));
            options.extend(passed.filter(affects_load));
            return options;
        };
        let mut options = urls(
            member.listen_url(given.has_tls()),
            member.url(given.has_tls()),
        );
        if let Some(seed) = self.chaos_seed {
            options.push(format!(
                "--stele-chaos={}",
                seed.wrapping_add(position as u64)
            ));
            if let Some(prefix) = &given.prefix {
                options.push(format!("--stele-chaos-prefix={prefix}"));
            }
        }
        if !plan.is_empty() {
            options.push(format!("--stele-fault-plan={}", plan_text(plan)));
        }
        options.extend(passed);
        options
    }

    /// Kills the members and the command, and returns what the members have seen.
    pub(super) fn stop(&mut self) -> Result<RunRecord, Failure> {
        self.children.kill_all()?;
        self.running.clear();
        self.command = None;
        let read = |reader: JoinHandle<_>| {
            reader
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        };
        let records = self.records.drain(..).map(read);
        Ok(records.reduce(RunRecord::merged).unwrap_or_default())
    }

    pub(super) fn endpoints(&self) -> Vec<String> {
        self.members
            .iter()
            .map(|member| member.url(self.job.options.has_tls()))
            .collect()
    }

    /// With `output`, the command writes there and has no input.
    pub(super) fn start_command(&mut self, output: Option<File>) -> Result<(), Failure> {
        let Some((program, args)) = self.job.options.command.split_first() else {
            return Ok(());
        };
        let endpoints = self.endpoints().join(",");
        let mut command = Command::new(program);
        command.args(args);
        command.env("ETCD_ENDPOINTS", &endpoints);
        command.env("ETCDCTL_ENDPOINTS", &endpoints);
        command.env("STELE_DEV_DIR", &self.job.dir);
        if self.job.options.counts_calls() {
            // Otherwise `go test` repeats the result of its last run.
            let flags = std::env::var("GOFLAGS").unwrap_or_default();
            command.env("GOFLAGS", format!("-count=1 {flags}"));
        }
        if let Some(file) = output {
            command
                .stdin(Stdio::null())
                .stdout(file.try_clone()?)
                .stderr(file);
        }
        self.command = children::start(&mut command).map(Some).map_err(|error| {
            let code = match error.kind() {
                ErrorKind::NotFound => EXIT_NOT_FOUND,
                _ => EXIT_CANNOT_RUN,
            };
            Failure::new(code, format!("cannot run {program:?}: {error}"))
        })?;
        Ok(())
    }

    /// Waits for the command's exit code. A test may remove or kill members, so this fails only
    /// when none is left.
    pub(super) async fn wait(&mut self) -> Result<u8, Failure> {
        while !self.running.is_empty() || !self.killed.is_empty() {
            let has_children = self.command.is_some() || !self.running.is_empty();
            let (pid, status) = tokio::select! {
                exit = self.children.next_exit(), if has_children => exit?,
                accepted = self.control_socket.accept() => {
                    let (mut stream, _) = accepted?;
                    let outcome = self.serve_control(&mut stream).await;
                    if let Err(error) = control::answer(stream, outcome).await {
                        self.stderr.print(format!("cannot answer --kill or --restart: {error}\n"));
                    }
                    continue;
                }
            };

            if self.command == Some(pid) {
                self.command = None;
                return Ok(exit_code(status));
            }
            if let Some((&position, _)) = self.running.iter().find(|(_, member)| **member == pid) {
                self.running.remove(&position);
                let name = &self.members[position].name;
                self.stderr.print(format!("{name}: ended with {status}\n"));
            }
        }
        Err(failure("all members have exited"))
    }

    /// Reads one request of `--kill` or `--restart`, and carries it out.
    async fn serve_control(&mut self, stream: &mut UnixStream) -> Result<(), Failure> {
        let request = DevControlRequest::receive(stream).await?;
        if self.job.options.counts_calls() {
            return Err(failure(
                "--explore and --replay count the calls of one process, so it cannot be killed or restarted",
            ));
        }
        let position = |name: &str| {
            let found = self
                .members
                .iter()
                .position(|member| member.name == name.trim());
            found.ok_or_else(|| {
                failure(format!(
                    "there is no member {name:?}; use dev1 to dev{}",
                    self.members.len()
                ))
            })
        };
        let positions: BTreeSet<usize> = request
            .names
            .split(',')
            .map(position)
            .collect::<Result<_, _>>()?;

        for position in &positions {
            if let Some(pid) = self.running.remove(position) {
                children::kill(pid)?;
            }
            self.killed.insert(*position);
        }
        if request.restarts {
            self.start_members(positions, StartPurpose::Serving(&[]))
                .await?;
        }
        Ok(())
    }
}

pub(super) fn plan_text(plan: &[FaultPlace]) -> String {
    let places: Vec<String> = plan.iter().map(ToString::to_string).collect();
    places.join(",")
}

pub(super) fn failure(text: impl ToString) -> Failure {
    Failure::new(EXIT_ERROR, text)
}
