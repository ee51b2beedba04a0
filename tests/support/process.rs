//! Runs stele or real etcd as a child process. Both get the same flags.
//!
//! A [`Server`] keeps its data directory and ports across restarts. Dropping it kills the child.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use tempfile::TempDir;
use tonic::transport::Channel;

use super::child::{Child, Command};
use super::client::{Client, certified, channel};
use super::ports::{Port, free_port};
use super::proxy::{Network, Proxy};
use super::requests::get_request;
use super::settings::setting;
use super::wait::{PATIENCE, Wait};

/// How many times to try starting a server if other processes take its ports.
const ATTEMPTS: usize = 5;

/// How much of a child's output a failure message shows.
const LOG_TAIL_BYTES: usize = 4_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    Stele,
    /// Another build of stele, for comparison.
    FormerStele,
    Etcd,
    /// The newest patch of the same line as `Etcd`.
    PatchedEtcd,
    /// The current executable.
    Itself,
}

impl Program {
    /// The program under test, chosen by the given environment variable. Running a test against
    /// `etcd` shows whether the test's expectations are right.
    pub fn subject(variable: &str) -> Program {
        match setting(variable, "stele".to_owned()).as_str() {
            "stele" => Program::Stele,
            "etcd" => Program::Etcd,
            other => panic!("{variable}={other} is neither stele nor etcd"),
        }
    }

    pub fn path(self) -> PathBuf {
        let (variable, default) = match self {
            Program::Stele => ("STELE_BINARY", env!("CARGO_BIN_EXE_stele")),
            Program::FormerStele => ("STELE_FORMER_BINARY", "stele"),
            Program::Etcd => ("STELE_REFERENCE_ETCD", "etcd"),
            Program::PatchedEtcd => ("STELE_PATCHED_ETCD", "etcd"),
            Program::Itself => {
                return std::env::current_exe().expect("a running binary has a path");
            }
        };
        std::env::var_os(variable).map_or_else(|| PathBuf::from(default), PathBuf::from)
    }
}

/// How to start a server. [`Command`] decides what it inherits from the test.
#[derive(Clone, Debug)]
pub struct Settings {
    pub program: Program,
    pub arguments: Vec<String>,
    pub environment: Vec<(String, String)>,
    pub working_dir: Option<PathBuf>,
    log_level: &'static str,
    client_scheme: &'static str,
    peer_scheme: &'static str,
    /// `None` starts a single-member cluster.
    pub membership: Option<Membership>,
    pub(super) has_proxy: bool,
    /// The parent of the server's directory. The default is the system's temporary directory.
    parent: Option<PathBuf>,
    patience: Duration,
    /// A wrapper command, such as `taskset`. The server's command line is appended to it.
    launcher: Vec<String>,
}

/// The values of `--name` and the `--initial-...` flags.
#[derive(Clone, Debug)]
pub struct Membership {
    pub name: String,
    /// The URL that peers connect to. It differs from the listening URL if they go through a proxy.
    pub advertised_peer_url: String,
    pub initial_cluster: String,
    pub is_new_cluster: bool,
}

impl Settings {
    pub fn new(program: Program) -> Settings {
        Settings {
            program,
            arguments: Vec::new(),
            environment: Vec::new(),
            working_dir: None,
            log_level: "warn",
            client_scheme: "http",
            peer_scheme: "http",
            membership: None,
            has_proxy: false,
            parent: None,
            patience: PATIENCE,
            launcher: Vec::new(),
        }
    }

    #[must_use]
    pub fn launcher(mut self, words: &[&str]) -> Settings {
        self.launcher = words.iter().map(ToString::to_string).collect();
        self
    }

    /// Sets the time limit for a start or a stop.
    #[must_use]
    pub fn patience(mut self, patience: Duration) -> Settings {
        self.patience = patience;
        self
    }

    #[must_use]
    pub fn below(mut self, parent: &Path) -> Settings {
        self.parent = Some(parent.to_owned());
        self
    }

    #[must_use]
    pub fn argument(mut self, argument: &str) -> Settings {
        self.arguments.push(argument.to_owned());
        self
    }

    #[must_use]
    pub fn log_level(mut self, level: &'static str) -> Settings {
        self.log_level = level;
        self
    }

    /// In a cluster, peers reach each member through a proxy, so that a test can disturb the links.
    #[must_use]
    pub fn behind_proxy(mut self) -> Settings {
        self.has_proxy = true;
        self
    }

    /// Makes the peer URL an https URL. The caller adds the flags for the certificates.
    #[must_use]
    pub fn peer_tls(mut self) -> Settings {
        self.peer_scheme = "https";
        self
    }

    /// Serves clients and peers over TLS. Peers must show a certificate.
    #[must_use]
    pub fn tls(mut self) -> Settings {
        self.client_scheme = "https";
        for (flag, name) in [
            ("cert-file", "server"),
            ("key-file", "server"),
            ("peer-cert-file", "server"),
            ("peer-key-file", "server"),
            ("peer-trusted-ca-file", "users-ca"),
        ] {
            self = self.argument(&format!("--{flag}={}", certified::file(name)));
        }
        self.argument("--peer-client-cert-auth").peer_tls()
    }

    #[must_use]
    pub fn variable(mut self, name: &str, value: &str) -> Settings {
        self.environment.push((name.to_owned(), value.to_owned()));
        self
    }

    /// The additional flags, in the spelling that the program's version accepts. For stele, the
    /// variables `STELE_CACHE_BYTES` and `STELE_LARGE_VALUE_BYTES` add `--stele-cache-bytes` and
    /// `--stele-large-value-bytes`.
    fn flags(&self) -> Vec<String> {
        let from_variable = |(variable, option)| {
            let value: String = setting(variable, String::new());
            let is_ours = matches!(self.program, Program::Stele | Program::FormerStele);
            (is_ours && !value.is_empty()).then(|| format!("--{option}={value}"))
        };
        let spelled = |argument: &String| {
            let is_experimental = self.program == Program::Etcd
                && argument.starts_with("--snapshot-catchup-entries")
                && etcd_minor_version() < 6;
            match is_experimental {
                true => argument.replacen("--", "--experimental-", 1),
                false => argument.clone(),
            }
        };
        let variables = [
            ("STELE_CACHE_BYTES", "stele-cache-bytes"),
            ("STELE_LARGE_VALUE_BYTES", "stele-large-value-bytes"),
        ];
        let ours = variables.into_iter().filter_map(from_variable);
        ours.chain(self.arguments.iter().map(spelled)).collect()
    }
}

/// One member, with its temporary directory, its ports and its child process. `child` is `None`
/// while the member is stopped.
pub struct Server {
    settings: Settings,
    root: TempDir,
    client_port: Port,
    peer_port: Port,
    proxy: Option<Proxy>,
    child: Option<Child>,
}

impl Server {
    /// Starts a member on an empty directory and waits until it serves.
    pub async fn start(settings: Settings) -> Server {
        let started = Server::start_together(|| vec![Server::create(settings.clone())]).await;
        started.unwrap_or_else(|error| panic!("{error}")).remove(0)
    }

    /// Starts new members and waits until each serves. Creates them again if a port is taken.
    pub(super) async fn start_together(
        mut create: impl FnMut() -> Vec<Server>,
    ) -> Result<Vec<Server>, String> {
        let mut attempt = 1;
        loop {
            let mut members = create();
            match Server::restart_all(&mut members).await {
                Err(log) if is_collision(&log) && attempt < ATTEMPTS => attempt += 1,
                outcome => return outcome.map(|()| members),
            }
        }
    }

    /// Starts stopped members together and waits until each serves.
    pub async fn restart_all(members: &mut [Server]) -> Result<(), String> {
        members.iter_mut().for_each(Server::spawn);
        for member in members {
            member.wait_until_ready().await?;
        }
        Ok(())
    }

    /// Creates a member with an empty directory, but does not start it.
    pub fn create(settings: Settings) -> Server {
        let mut builder = tempfile::Builder::new();
        builder.prefix("stele-test-");
        let root = match &settings.parent {
            Some(parent) => builder.tempdir_in(parent),
            None => builder.tempdir(),
        };
        let root = root.expect("a temporary directory can be made");
        Server {
            settings,
            root,
            client_port: free_port(),
            peer_port: free_port(),
            proxy: None,
            child: None,
        }
    }

    /// Like [`Server::create`], for the member with this number in a cluster.
    pub(super) fn create_in(network: &Network, number: usize, settings: Settings) -> Server {
        let mut server = Server::create(settings);
        if server.settings.has_proxy {
            let proxy = Proxy::start(network, number, &server.peer_address());
            server.proxy = Some(proxy.expect("the port is free"));
        }
        server
    }

    /// Starts the child without waiting for it.
    pub fn spawn(&mut self) {
        assert!(self.child.is_none(), "the child runs already");
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log_path())
            .unwrap();
        let program = self.settings.program.path();
        let mut command = match self.settings.launcher.split_first() {
            Some((launcher, arguments)) => {
                let mut command = Command::new(launcher);
                command.args(arguments).arg(&program);
                command
            }
            None => Command::new(&program),
        };
        if let Some(dir) = &self.settings.working_dir {
            command.current_dir(dir);
        }
        let child = command
            .args(self.arguments())
            .args(self.settings.flags())
            .envs(self.settings.environment.clone())
            .stdout(log.try_clone().expect("a file handle can be copied"))
            .stderr(log)
            .spawn();
        let child =
            child.unwrap_or_else(|error| panic!("cannot run {}: {error}", program.display()));
        if let Some(proxy) = &mut self.proxy {
            proxy.register(child.id());
        }
        self.child = Some(child);
    }

    /// Starts the child with a failpoint, such as `wal_sync=3*off->return`. Later starts do not get
    /// the failpoint.
    pub fn spawn_with_failpoint(&mut self, point: &str) {
        let variable = ("FAILPOINTS".to_owned(), point.to_owned());
        self.settings.environment.push(variable);
        self.spawn();
        self.settings.environment.pop();
    }

    fn arguments(&self) -> Vec<String> {
        let membership = self
            .settings
            .membership
            .clone()
            .unwrap_or_else(|| Membership {
                name: "test".to_owned(),
                advertised_peer_url: self.peer_url(),
                initial_cluster: format!("test={}", self.peer_url()),
                is_new_cluster: true,
            });
        let state = if membership.is_new_cluster {
            "new"
        } else {
            "existing"
        };
        vec![
            format!("--name={}", membership.name),
            format!("--data-dir={}", self.data_dir().display()),
            format!("--listen-client-urls={}", self.url()),
            format!("--advertise-client-urls={}", self.url()),
            format!("--listen-peer-urls={}", self.peer_url()),
            format!(
                "--initial-advertise-peer-urls={}",
                membership.advertised_peer_url
            ),
            format!("--initial-cluster={}", membership.initial_cluster),
            format!("--initial-cluster-state={state}"),
            format!("--log-level={}", self.settings.log_level),
        ]
    }

    /// Waits until a linearizable read succeeds. The error includes the end of the log.
    pub async fn wait_until_ready(&mut self) -> Result<(), String> {
        let patience = self.settings.patience;
        let wait = Wait::until("it serves").within(patience).every_ms(5);
        let reason = loop {
            if let Some(status) = self.exit_status() {
                self.child = None;
                break format!("exited with {status}");
            }
            // Use a new connection each time, because a channel backs off after a refused
            // connection.
            let client = self.client().timeout(patience);
            match client.call(get_request("ready")).await {
                Ok(_) => return Ok(()),
                // With auth enabled, a ready server refuses this anonymous call.
                Err(status) if status.code() == tonic::Code::InvalidArgument => return Ok(()),
                Err(status) => {
                    if let Err(failure) = wait.try_again(status).await {
                        break failure;
                    }
                }
            }
        };
        let log = self.log_tail();
        Err(format!("{:?} {reason}\n{log}", self.program()))
    }

    /// Starts the child on the same directory and ports, and waits until it serves.
    pub async fn restart(&mut self) {
        self.spawn();
        if let Err(reason) = self.wait_until_ready().await {
            panic!("{reason}");
        }
    }

    /// Sends SIGKILL and waits until the process has exited.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // The port must refuse by the time that the peers see their connections end.
            self.proxy.iter_mut().for_each(Proxy::refuse);
            // An error means that the process has already exited.
            let _ = child.kill();
            child.wait().expect("a child of ours can be waited for");
        }
    }

    /// Sends SIGTERM, waits for the process to exit, and returns its status.
    pub async fn terminate(&mut self) -> ExitStatus {
        self.signal("TERM");
        let status = self.wait_for_exit().await;
        status.unwrap_or_else(|| panic!("SIGTERM is ignored\n{}", self.log_tail()))
    }

    /// Sends SIGTERM and requires a clean exit.
    pub async fn stop(&mut self) {
        let status = self.terminate().await;
        // After a graceful stop, etcd raises the signal again, so its status is not 0 (LIM-11).
        let is_clean = status.success() || self.program() == Program::Etcd;
        assert!(is_clean, "{status}\n{}", self.log_tail());
    }

    /// Sends SIGSTOP. The process freezes, but its connections stay open.
    pub fn pause(&self) {
        self.signal("STOP");
    }

    /// Sends SIGCONT.
    pub fn resume(&self) {
        self.signal("CONT");
    }

    /// Sends a signal such as `TERM`, without waiting for its effect.
    pub fn signal(&self, name: &str) {
        let child = self.child.as_ref().expect("the child runs");
        let sent = Command::new("sh")
            .args(["-c", &format!("kill -{name} {}", child.id())])
            .status()
            .expect("a shell can be started");
        assert!(sent.success(), "SIG{name} could not be sent");
    }

    /// The command that turns the data directory into etcd's.
    pub fn convert_command(&self) -> Command {
        let mut command = Command::new(Program::Stele.path());
        command.args(["convert", "--to-etcd"]).arg(self.data_dir());
        let arguments = self.settings.arguments.iter();
        command.args(arguments.filter(|argument| argument.starts_with("--wal-dir=")));
        command
    }

    /// The arguments that restore `file` as this member of a cluster, with its revision and history.
    pub fn member_restore_arguments(&self, file: &Path) -> Vec<String> {
        let member = self.settings.membership.as_ref().expect("it has a cluster");
        vec![
            "snapshot".to_owned(),
            "restore".to_owned(),
            file.display().to_string(),
            format!("--data-dir={}", self.data_dir().display()),
            format!("--name={}", member.name),
            format!("--initial-cluster={}", member.initial_cluster),
            format!(
                "--initial-advertise-peer-urls={}",
                member.advertised_peer_url
            ),
            "--bump-revision=0".to_owned(),
        ]
    }

    /// Removes the data directory. The child must not be running.
    pub fn wipe(&mut self) -> io::Result<()> {
        assert!(self.child.is_none(), "the child runs");
        std::fs::remove_dir_all(self.data_dir())
    }

    /// Waits for the child to exit. Returns `None` on a timeout.
    pub async fn wait_for_exit(&mut self) -> Option<ExitStatus> {
        let wait = Wait::until("it exits").within(self.settings.patience);
        let wait = wait.every_ms(2);
        loop {
            if let Some(status) = self.exit_status() {
                self.child = None;
                return Some(status);
            }
            wait.try_again(()).await.ok()?;
        }
    }

    /// The status of a child that has ended by itself; `None` while it runs.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        let child = self.child.as_mut()?;
        let status = child.try_wait();
        let status = status.expect("a child of ours can be waited for")?;
        self.proxy.iter_mut().for_each(Proxy::refuse);
        Some(status)
    }

    pub fn is_running(&mut self) -> bool {
        self.child.is_some() && self.exit_status().is_none()
    }

    /// Changes to the settings take effect when the server next starts.
    pub fn settings_mut(&mut self) -> &mut Settings {
        &mut self.settings
    }

    pub fn program(&self) -> Program {
        self.settings.program
    }

    pub fn process_id(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// A number from `/proc/PID/status`, such as `Threads` or `VmHWM`. A process that has exited
    /// has no memory figures.
    pub fn process_status(&self, name: &str) -> Option<u64> {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.process_id()?)).ok()?;
        let (_, rest) = status.split_once(&format!("\n{name}:"))?;
        rest.split_whitespace().next()?.parse().ok()
    }

    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.client_port)
    }

    pub fn url(&self) -> String {
        format!("{}://{}", self.settings.client_scheme, self.address())
    }

    pub fn peer_address(&self) -> String {
        format!("127.0.0.1:{}", self.peer_port)
    }

    pub fn peer_url(&self) -> String {
        format!("{}://{}", self.settings.peer_scheme, self.peer_address())
    }

    /// The URL that peers connect to.
    pub fn advertised_peer_url(&self) -> String {
        let url = |proxy: &Proxy| format!("{}://{}", self.settings.peer_scheme, proxy.address);
        self.proxy.as_ref().map_or(self.peer_url(), url)
    }

    /// Chooses another peer port for the next start.
    pub fn change_peer_port(&mut self) {
        self.peer_port = free_port();
    }

    pub fn channel(&self) -> Channel {
        channel(&self.url())
    }

    pub fn client(&self) -> Client {
        Client::on(self.channel())
    }

    pub fn data_dir(&self) -> PathBuf {
        self.root.path().join("data")
    }

    /// The file has all lines that the server has logged before this call, unless it was killed.
    pub fn log_path(&self) -> PathBuf {
        if let Some(id) = self.process_id() {
            super::log_writer::wait_until_idle(id);
        }
        self.root.path().join("log")
    }

    /// The last part of the server's log. The log also contains the output from before any
    /// restarts.
    pub fn log_tail(&self) -> String {
        let log = std::fs::read(self.log_path());
        let log = log.unwrap_or_else(|error| format!("(no log: {error})").into());
        String::from_utf8_lossy(&log[log.len().saturating_sub(LOG_TAIL_BYTES)..]).into_owned()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The minor version of the real etcd, such as 7 for 3.7.3.
pub fn etcd_minor_version() -> u32 {
    etcd_release().0
}

/// The minor version and the patch of [`Program::Etcd`].
pub fn etcd_release() -> (u32, u32) {
    let output = Command::new(Program::Etcd.path()).arg("--version").output();
    let text = String::from_utf8(output.expect("etcd can be run").stdout).unwrap();
    let mut numbers = text.split(['.', '-', '+', '\n']).skip(1).map(str::parse);
    match (numbers.next(), numbers.next()) {
        (Some(Ok(minor)), Some(Ok(patch))) => (minor, patch),
        _ => panic!("no version in {text:?}"),
    }
}

fn is_collision(log: &str) -> bool {
    log.to_lowercase().contains("address already in use")
}
