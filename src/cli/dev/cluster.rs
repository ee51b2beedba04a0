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
use super::control::{self, MemberOrder};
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
    /// Its process, until it has exited.
    pub(super) command: Option<Pid>,
    children: &'a mut Children,
    orders: UnixListener,
    /// The process of each member that has not exited, by the member's position.
    running: BTreeMap<usize, Pid>,
    /// The members that a test has killed by an order, and may start again.
    resting: BTreeSet<usize>,
    records: Vec<JoinHandle<RunRecord>>,
}

#[derive(Clone, Copy)]
enum StartPurpose<'a> {
    /// No faults and no TLS.
    Loading,
    Serving(&'a [FaultPlace]),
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
            orders: control::listen(&job.dir)?,
            running: BTreeMap::new(),
            resting: BTreeSet::new(),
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
        let (path, dir) = (file.clone(), self.job.dir.clone());
        let (sender, data) = tokio::sync::oneshot::channel();
        std::thread::Builder::new().spawn(move || sender.send(InitialData::read(&path, &dir)))?;
        match data.await?.map_err(bad_file)? {
            InitialData::Snapshot(file) => self.restore(&file).await?.map_err(bad_file),
            InitialData::Keys(pairs) => {
                self.start_some(0..self.members.len(), StartPurpose::Loading)
                    .await?;
                let written = put_all(&self.members[0].loading_url(), pairs).await;
                written.map_err(bad_file)?;
                self.stop().map(drop)
            }
        }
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
    pub(super) async fn start(&mut self, plan: &[FaultPlace]) -> Result<(), Failure> {
        self.start_some(0..self.members.len(), StartPurpose::Serving(plan))
            .await
    }

    /// Does not wait if too few members run to serve.
    async fn start_some(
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
            let (member, options) = (&self.members[position], self.options_of(position, purpose));
            let started = member
                .start(&self.members, &options, self.stderr.clone(), verbosity)
                .map_err(|error| failure(format!("cannot start {}: {error}", member.name)))?;
            self.running.insert(position, started.pid);
            self.resting.remove(&position);
            self.records.extend(started.records);
            starting.push(started.is_ready);
        }
        if self.running.len() <= self.members.len() / 2 {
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
        let (member, given) = (&self.members[position], &self.job.options);
        let urls = |listened: String, advertised: String| {
            vec![
                format!("--listen-client-urls={listened}"),
                format!("--advertise-client-urls={advertised}"),
            ]
        };
        let passed = given.server_options.iter().cloned();
        let StartPurpose::Serving(plan) = purpose else {
            let mut options = urls(member.loading_url(), member.loading_url());
            options
                .extend(passed.filter(|it| LOAD_OPTIONS.iter().any(|name| it.starts_with(name))));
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
            options.extend(
                given
                    .prefix
                    .iter()
                    .map(|it| format!("--stele-chaos-prefix={it}")),
            );
        }
        options
            .extend((!plan.is_empty()).then(|| format!("--stele-fault-plan={}", plan_text(plan))));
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
        Ok(self
            .records
            .drain(..)
            .map(read)
            .reduce(RunRecord::merged)
            .unwrap_or_default())
    }

    pub(super) fn endpoints(&self) -> Vec<String> {
        self.members
            .iter()
            .map(|it| it.url(self.job.options.has_tls()))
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
        while !self.running.is_empty() || !self.resting.is_empty() {
            let has_children = self.command.is_some() || !self.running.is_empty();
            let (pid, status) = tokio::select! {
                exit = self.children.next_exit(), if has_children => exit?,
                accepted = self.orders.accept() => {
                    let (mut stream, _) = accepted?;
                    let outcome = self.obey(&mut stream).await;
                    if let Err(error) = control::answer(stream, outcome).await {
                        self.stderr.tell(format!("cannot answer --kill or --restart: {error}\n"));
                    }
                    continue;
                }
            };
            if self.command.take_if(|it| *it == pid).is_some() {
                return Ok(exit_code(status));
            }
            if let Some((&position, _)) = self.running.iter().find(|(_, member)| **member == pid) {
                self.running.remove(&position);
                let name = &self.members[position].name;
                self.stderr.tell(format!("{name}: ended with {status}\n"));
            }
        }
        Err(failure("all members have exited"))
    }

    async fn obey(&mut self, stream: &mut UnixStream) -> Result<(), Failure> {
        let order = MemberOrder::receive(stream).await?;
        if self.job.options.counts_calls() {
            return Err(failure(
                "--explore and --replay count the calls of one process, so it cannot be killed or restarted",
            ));
        }
        let position = |name: &str| {
            let found = self.members.iter().position(|it| it.name == name.trim());
            found.ok_or_else(|| {
                failure(format!(
                    "there is no member {name:?}; use dev1 to dev{}",
                    self.members.len()
                ))
            })
        };
        let positions: BTreeSet<usize> = order
            .names
            .split(',')
            .map(position)
            .collect::<Result<_, _>>()?;
        for position in &positions {
            self.running
                .remove(position)
                .map_or(Ok(()), children::kill)?;
            self.resting.insert(*position);
        }
        match order.restarts {
            true => self.start_some(positions, StartPurpose::Serving(&[])).await,
            false => Ok(()),
        }
    }
}

pub(super) fn plan_text(plan: &[FaultPlace]) -> String {
    Vec::from_iter(plan.iter().map(ToString::to_string)).join(",")
}

pub(super) fn failure(text: impl ToString) -> Failure {
    Failure::new(EXIT_ERROR, text)
}
