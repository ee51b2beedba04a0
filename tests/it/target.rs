//! The server that a script in `tests/scripts` talks to. It is a single member, the leader of a
//! three-member cluster, or a follower in such a cluster. The responses must be the same in all
//! three cases.
//!
//! In a cluster the script always talks to the first member. After every start, the harness moves
//! the leadership if that member does not have the requested role.

use anyhow::{Error, Result, ensure};
use stele::proto::client::etcdserverpb::HashKvRequest;
use tonic::transport::{Channel, Endpoint};

use crate::show;
use crate::support::client::certified;
use crate::support::cluster::Cluster;
use crate::support::cluster::leadership::Leadership;
use crate::support::ports::{Port, free_port};
use crate::support::process::{Program, Server, Settings};
use crate::support::wait::Wait;

/// Warnings that a busy machine can cause in any script.
const BUSY_MACHINE: [&str; 5] = [
    "the disk cannot hold twice the quota",
    "slow fdatasync",
    "the leader sent its heartbeats late",
    "the log has not been written for an election timeout",
    "the log is still not written",
];

/// The flags that select each HTTP/2 server.
pub(crate) const OWN: &str = "--stele-http2-server=own";
pub(crate) const TONIC: &str = "--stele-http2-server=tonic";

/// The role of the member that the script talks to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Alone,
    Leader,
    Follower,
}

pub(crate) struct Target {
    role: Role,
    pub(crate) members: Cluster,
    /// The first member serves TLS on this port if the flags include a certificate.
    tls_port: Port,
    /// Empty for a single member.
    leadership: Leadership,
}

impl Target {
    pub(crate) async fn start(program: Program, role: Role, flags: Vec<String>) -> Result<Target> {
        // Raise the thresholds, so that a slow machine causes no warnings about slow requests.
        let mut settings = Settings::new(program)
            .argument("--warning-apply-duration=1h")
            .argument("--warning-unary-request-duration=1h");
        // At the default cost, each password takes as much CPU time as a server's start.
        settings = settings.argument("--bcrypt-cost=4");
        if program == Program::Etcd {
            // Without fsync, etcd gives the same responses and a run takes a third of the time.
            settings = settings.argument("--unsafe-no-fsync");
        }
        let has_tls = flags.iter().any(|flag| flag.starts_with("--cert-file="));
        settings.arguments.extend(flags);
        let tls_port = free_port();
        let prepare = |number, member: &mut Server| {
            if has_tls && number == 0 {
                let url = member.url();
                let flag = format!("--listen-client-urls={url},https://127.0.0.1:{tls_port}");
                member.settings_mut().arguments.push(flag);
            }
        };
        let names: &[&str] = match role {
            Role::Alone => &["default"],
            _ => &["default", "second", "third"],
        };
        let members = Cluster::start_named(names, settings, prepare).await;
        let mut target = Target {
            role,
            members: members.map_err(Error::msg)?,
            tls_port,
            leadership: Leadership::default(),
        };
        target.take_role().await?;
        Ok(target)
    }

    /// Starts a single member of stele.
    pub(crate) async fn single(flags: &[&str]) -> Target {
        let flags = flags.iter().map(ToString::to_string).collect();
        let started = Target::start(Program::Stele, Role::Alone, flags).await;
        started.unwrap()
    }

    pub(crate) async fn restart(&mut self, kill: bool) -> Result<()> {
        self.stop(kill).await?;
        let started = Server::restart_all(&mut self.members.servers).await;
        started.map_err(Error::msg)?;
        self.take_role().await
    }

    /// Stops all members together, with SIGKILL or SIGTERM.
    pub(crate) async fn stop(&mut self, kill: bool) -> Result<()> {
        for member in &mut self.members.servers {
            ensure!(
                member.is_running(),
                "a member exited\n{}",
                member.log_tail()
            );
            member.signal(if kill { "KILL" } else { "TERM" });
        }
        for member in &mut self.members.servers {
            ensure!(member.wait_for_exit().await.is_some(), "SIGTERM is ignored");
        }
        Ok(())
    }

    pub(crate) fn address(&self) -> String {
        self.members.servers[0].address()
    }

    pub(crate) fn peer_address(&self) -> String {
        self.members.servers[0].peer_address()
    }

    /// A new channel, which connects on first use.
    pub(crate) fn channel(&self) -> Channel {
        endpoint(&self.address()).connect_lazy()
    }

    /// A new TLS channel with a certificate from `tests/data/tls`.
    pub(crate) fn certified_channel(&self, certificate: &str) -> Channel {
        let address = format!("127.0.0.1:{}", self.tls_port);
        endpoint(&address).connect_with_connector_lazy(certified::connector(address, certificate))
    }

    /// The logged warnings and errors, except those that a busy or small machine causes.
    pub(crate) fn complaints(&self) -> Result<Vec<String>> {
        let mut lines = Vec::new();
        for member in &self.members.servers {
            let log = std::fs::read_to_string(member.log_path())?;
            lines.extend(log.lines().map(str::to_owned));
        }
        lines.retain(|line| !BUSY_MACHINE.iter().any(|text| line.contains(text)));
        // Ignore warnings in a cluster, where members warn about peers that are down or slow.
        lines.retain(|line| self.role == Role::Alone || !line.contains(r#""level":"warn""#));
        Ok(lines)
    }

    /// The cluster as responses should describe it. `None` for a single member.
    pub(crate) fn cluster(&self) -> Option<show::Cluster> {
        let Leadership { ids, leader } = &self.leadership;
        Some(show::Cluster {
            leader: ids[leader.as_ref()?],
            others: ids.values().skip(1).copied().collect(),
        })
    }

    /// Whether all members still report the expected leader. If not, an unplanned election may have
    /// made the script fail, and the script is run again.
    pub(crate) async fn has_kept_role(&self) -> bool {
        let expected = self.leadership.leader;
        self.role == Role::Alone
            || matches!(self.members.leadership().await, Ok(now) if now.leader == expected)
    }

    /// Moves leadership if necessary, so that the first member has the requested role.
    async fn take_role(&mut self) -> Result<()> {
        let leads = self.role == Role::Leader;
        let target = usize::from(!leads);
        self.move_leader(target, |leader| (leader == 0) == leads)
            .await
    }

    /// In a cluster, moves leadership to another member, but never to the first one.
    pub(crate) async fn change_leader(&mut self) -> Result<()> {
        let target = if self.leadership.leader == Some(1) {
            2
        } else {
            1
        };
        self.move_leader(target, |leader| leader == target).await
    }

    async fn move_leader(&mut self, target: usize, is_good: impl Fn(usize) -> bool) -> Result<()> {
        if self.role != Role::Alone {
            let moved = self.members.lead_unless(target, is_good).await;
            self.leadership = moved.map_err(Error::msg)?;
        }
        Ok(())
    }

    /// Waits until all members hold the same data. On timeout, the error describes the
    /// difference.
    pub(crate) async fn members_agree(&self) -> Result<()> {
        if self.role == Role::Alone {
            return Ok(());
        }
        let wait = Wait::until("all members have the same revision, compaction and hash");
        loop {
            let mut hashes = Vec::new();
            for number in self.members.voters() {
                let answer = self.members.ask(number, HashKvRequest::default()).await?;
                hashes.push((answer.hash_revision, answer.compact_revision, answer.hash));
            }
            if hashes.iter().all(|hash| *hash == hashes[0]) {
                return Ok(());
            }
            wait.try_again(hashes).await.map_err(Error::msg)?;
        }
    }
}

/// Uses HTTP/2's small default window, so that the server soon notices a client that stops reading.
fn endpoint(address: &str) -> Endpoint {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    endpoint.initial_stream_window_size(65_535)
}
