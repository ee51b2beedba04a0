//! The members of a throwaway cluster: their ports and their command lines.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::{self, JoinHandle};

use rustix::process::Pid;
use tokio::net::TcpSocket;
use tokio::sync::oneshot;

use super::children::{self, own_program};
use super::member_log;
use super::options::DevOptions;
use super::record::RunRecord;
use super::stderr::Stderr;
use crate::cli::print::printable;

/// Environment variables with these prefixes would configure a member, so it does not inherit them.
const HIDDEN_VARIABLES: [&str; 4] = [
    "ETCD_",
    "ALLOW_NONE_AUTHENTICATION",
    "STELE_BITNAMI_VARIABLES",
    "NOTIFY_SOCKET",
];

pub(super) struct DevMember {
    pub(super) name: String,
    pub(super) data_dir: PathBuf,
    client: ReservedPort,
    peer: ReservedPort,
    /// A test that polls the client port must not see a part of the initial keys.
    loading: ReservedPort,
}

pub(super) struct StartedMember {
    pub(super) pid: Pid,
    /// Resolves when the member serves clients.
    pub(super) is_ready: oneshot::Receiver<()>,
    /// The threads that read its journal and its log.
    pub(super) records: [JoinHandle<RunRecord>; 2],
}

/// What a member shows on stderr.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verbosity {
    Errors,
    Warnings,
    Calls,
}

impl DevMember {
    /// Reserves the members' ports.
    pub(super) fn plan(options: &DevOptions, dir: &Path) -> Result<Vec<DevMember>, String> {
        let count = options.members;
        let first_port = options.port;
        let client = |index| {
            let port = match first_port {
                0 => 0,
                _ => first_port.checked_add(index).ok_or(format!(
                    "--port {first_port} is too high for {count} members: the last port is 65535"
                ))?,
            };
            ReservedPort::new(options.host, port)
        };
        // Reserve the client ports first, so that no peer port takes one of them.
        let clients = (0..count).map(client).collect::<Result<Vec<_>, _>>()?;
        let member = |(client, number)| {
            let name = format!("dev{number}");
            Ok(DevMember {
                data_dir: dir.join(&name),
                name,
                client,
                loading: ReservedPort::new(Ipv4Addr::LOCALHOST, 0)?,
                peer: ReservedPort::new(Ipv4Addr::LOCALHOST, 0)?,
            })
        };
        clients.into_iter().zip(1..=count).map(member).collect()
    }

    pub(super) fn url(&self, has_tls: bool) -> String {
        self.listen_url(has_tls)
            .replace("//0.0.0.0:", "//127.0.0.1:")
    }

    pub(super) fn loading_url(&self) -> String {
        self.loading.url.clone()
    }

    pub(super) fn listen_url(&self, has_tls: bool) -> String {
        if has_tls {
            self.client.url.replace("http:", "https:")
        } else {
            self.client.url.clone()
        }
    }

    /// The command that creates this member's data directory from a snapshot.
    pub(super) fn restore(&self, all: &[DevMember], file: &Path) -> io::Result<Command> {
        let mut command = own_program()?;
        // The flag also admits etcd's member/snap/db. A checksum that is present must still match.
        command.args(["snapshot", "restore", "--skip-hash-check"]);
        // A throwaway server has no earlier clients, and its user may want to read the history.
        command.arg("--bump-revision=0");
        command.args(self.identity(all)).arg("--").arg(file);
        Ok(command)
    }

    /// Starts the server, and threads that read its journal and copy its errors to stderr.
    pub(super) fn start(
        &self,
        all: &[DevMember],
        options: &[String],
        stderr: Stderr,
        verbosity: Verbosity,
    ) -> io::Result<StartedMember> {
        let mut command = own_program()?;
        command.arg("serve").args(self.identity(all)).args([
            &format!("--listen-peer-urls={}", self.peer.url),
            "--log-format=console",
            "--unsafe-no-fsync",
            "--stele-console=write",
            "--stele-faults",
            "--stele-fault-journal",
            "--stele-exit-with-parent",
        ]);
        command.args(options);
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if HIDDEN_VARIABLES
                .iter()
                .any(|prefix| text.starts_with(prefix))
            {
                command.env_remove(&name);
            }
        }

        let (log, writer) = io::pipe()?;
        let (journal, stdout) = io::pipe()?;
        command.stdin(Stdio::null()).stdout(stdout).process_group(0);
        let pid = children::start(command.stderr(writer))?;

        let (ready, is_ready) = oneshot::channel();
        let trace = self.tracer(stderr.clone(), verbosity);
        let journal_reader = thread::Builder::new().spawn(|| RunRecord::read(journal, trace))?;
        let name = self.name.clone();
        let log_reader = thread::Builder::new().spawn(move || {
            let shows_warnings = verbosity >= Verbosity::Warnings;
            let mistakes = member_log::read(&name, log, ready, &stderr, shows_warnings);
            RunRecord::of_mistakes(mistakes)
        })?;
        Ok(StartedMember {
            pid,
            is_ready,
            records: [journal_reader, log_reader],
        })
    }

    /// The function that shows one of this member's calls.
    fn tracer(&self, stderr: Stderr, verbosity: Verbosity) -> impl Fn(&str) + use<> {
        let name = self.name.clone();
        move |call| {
            if verbosity == Verbosity::Calls {
                stderr.print_if_room(format!("{name}: {}\n", printable(call.as_bytes())));
            }
        }
    }

    /// The flags that a restore and the server must agree on.
    fn identity(&self, all: &[DevMember]) -> [OsString; 4] {
        let peers: Vec<String> = all
            .iter()
            .map(|member| format!("{}={}", member.name, member.peer.url))
            .collect();
        let mut data_dir = OsString::from("--data-dir=");
        data_dir.push(&self.data_dir);
        [
            format!("--name={}", self.name).into(),
            data_dir,
            format!("--initial-advertise-peer-urls={}", self.peer.url).into(),
            format!("--initial-cluster={}", peers.join(",")).into(),
        ]
    }
}

/// A port that is bound but does not listen. The kernel then gives it to no program that
/// asks for a free port. The member can still listen on it, because both set `SO_REUSEADDR`.
struct ReservedPort {
    url: String,
    _socket: TcpSocket,
}

impl ReservedPort {
    fn new(host: Ipv4Addr, port: u16) -> Result<ReservedPort, String> {
        let address = SocketAddr::from((host, port));
        let reserve = || {
            let socket = TcpSocket::new_v4()?;
            socket.set_reuseaddr(true)?;
            socket.bind(address)?;
            Ok(ReservedPort {
                url: format!("http://{}", socket.local_addr()?),
                _socket: socket,
            })
        };
        reserve().map_err(|error: io::Error| {
            let cause = match error.kind() {
                ErrorKind::AddrInUse => format!("port {port} is already in use"),
                _ => format!("cannot listen on {address}: {error}"),
            };
            format!("{cause}; choose another with --port, or free ports with --port 0")
        })
    }
}
