//! The server that a script in `tests/scripts` talks to. It is a single member, the leader of a
//! three-member cluster, or a follower in such a cluster. The responses must be the same in all
//! three cases.
//!
//! In a cluster the script always talks to the first member. After every start, the harness moves
//! the leadership if that member does not have the requested role.

use std::time::{Duration, Instant};

use anyhow::{Error, Result, bail, ensure};
use stele::proto::client::etcdserverpb::auth_client::AuthClient;
use stele::proto::client::etcdserverpb::{
    AuthenticateRequest, HashKvRequest, MoveLeaderRequest, StatusRequest,
};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request};

use crate::show::Cluster;
use crate::support::certified;
use crate::support::ports::{Port, free_port};
use crate::support::process::{Program, Server, Settings};

/// The time limit for a cluster to settle.
const TIME_LIMIT: Duration = Duration::from_secs(120);
const PAUSE: Duration = Duration::from_millis(20);

/// Warnings that a busy machine can cause in any script.
const BUSY_MACHINE: [&str; 5] = [
    "the disk cannot hold twice the quota",
    "slow fdatasync",
    "heartbeats leave late",
    "the log has not been written for an election timeout",
    "the log is still not written",
];

/// The role of the member that the script talks to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Alone,
    Leader,
    Follower,
}

pub(crate) struct Target {
    role: Role,
    members: Vec<Server>,
    /// The first member serves TLS on this port if the flags include a certificate.
    tls_port: Port,
    /// In a cluster, the members' IDs and the leader's index.
    ids: Vec<u64>,
    leader: usize,
    /// The harness logs in with this password to query the members once auth is enabled.
    pub(crate) root_password: Option<String>,
}

impl Target {
    pub(crate) async fn start(program: Program, role: Role, flags: Vec<String>) -> Result<Target> {
        // Raise the thresholds, so that a slow machine causes no warnings about slow requests.
        let mut settings = Settings::new(program)
            .argument("--warning-apply-duration=1h")
            .argument("--warning-unary-request-duration=1h");
        if program == Program::Etcd {
            // Without fsync, etcd gives the same responses and a run takes a third of the time.
            settings = settings.argument("--unsafe-no-fsync");
        }
        let has_tls = flags.iter().any(|flag| flag.starts_with("--cert-file="));
        settings.arguments.extend(flags);
        let tls_port = free_port();
        let prepare = |members: &mut [Server]| {
            if has_tls {
                let url = members[0].url();
                let flag = format!("--listen-client-urls={url},https://127.0.0.1:{tls_port}");
                members[0].settings_mut().arguments.push(flag);
            }
        };
        let names: &[&str] = match role {
            Role::Alone => &["default"],
            _ => &["default", "second", "third"],
        };
        let members = Server::start_named(&settings, names, prepare).await;
        let mut target = Target {
            role,
            members: members.map_err(Error::msg)?,
            tls_port,
            ids: Vec::new(),
            leader: 0,
            root_password: None,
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
        let started = Server::restart_all(&mut self.members).await;
        started.map_err(Error::msg)?;
        self.take_role().await
    }

    /// Stops all members together, with SIGKILL or SIGTERM.
    pub(crate) async fn stop(&mut self, kill: bool) -> Result<()> {
        for member in &mut self.members {
            ensure!(
                member.is_running(),
                "a member exited\n{}",
                member.log_tail()
            );
            member.signal(if kill { "KILL" } else { "TERM" });
        }
        for member in &mut self.members {
            ensure!(member.wait_for_exit().await.is_some(), "SIGTERM is ignored");
        }
        Ok(())
    }

    /// Builds a request for a member, with root's token if auth is enabled.
    async fn signed<T>(&self, member: &Server, message: T) -> Result<Request<T>> {
        let mut request = Request::new(message);
        if let Some(password) = &self.root_password {
            let login = AuthenticateRequest {
                name: "root".to_owned(),
                password: password.clone(),
            };
            match AuthClient::new(member.channel()).authenticate(login).await {
                Ok(response) => {
                    let token = response.into_inner().token.parse()?;
                    request.metadata_mut().insert("token", token);
                }
                // Auth is off.
                Err(status) if status.code() == Code::FailedPrecondition => {}
                Err(status) => bail!("root cannot log in: {status}"),
            }
        }
        Ok(request)
    }

    pub(crate) fn address(&self) -> String {
        self.members[0].address()
    }

    pub(crate) fn peer_address(&self) -> String {
        self.members[0].peer_url().replace("http://", "")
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
        for member in &self.members {
            let log = std::fs::read_to_string(member.log_path())?;
            lines.extend(log.lines().map(str::to_owned));
        }
        lines.retain(|line| !BUSY_MACHINE.iter().any(|text| line.contains(text)));
        // Ignore warnings in a cluster, where members warn about peers that are down or slow.
        lines.retain(|line| self.role == Role::Alone || !line.contains(r#""level":"warn""#));
        Ok(lines)
    }

    /// The cluster as responses should describe it. `None` for a single member.
    pub(crate) fn cluster(&self) -> Option<Cluster> {
        Some(Cluster {
            leader: *self.ids.get(self.leader)?,
            others: self.ids[1..].iter().copied().collect(),
        })
    }

    /// Whether all members still report the expected leader. If not, an unplanned election may have
    /// made the script fail, and the script is run again.
    pub(crate) async fn has_kept_role(&self) -> bool {
        self.role == Role::Alone
            || matches!(self.ask().await, Ok((_, Some(leader))) if leader == self.leader)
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
        let target = if self.leader == 1 { 2 } else { 1 };
        self.move_leader(target, |leader| leader == target).await
    }

    /// Makes `target` the leader unless `is_good` accepts the current leader. Waits until all
    /// members agree.
    async fn move_leader(&mut self, target: usize, is_good: impl Fn(usize) -> bool) -> Result<()> {
        if self.role == Role::Alone {
            return Ok(());
        }
        let started = Instant::now();
        let mut last = String::new();
        while started.elapsed() < TIME_LIMIT {
            let outcome = match self.ask().await {
                Ok((ids, Some(leader))) if is_good(leader) => {
                    (self.ids, self.leader) = (ids, leader);
                    return Ok(());
                }
                Ok((ids, Some(leader))) => self.hand_over(leader, ids[target]).await,
                Ok((_, None)) => Ok(()),
                Err(status) => Err(status),
            };
            if let Err(status) = outcome {
                last = status.to_string();
            }
            tokio::time::sleep(PAUSE).await;
        }
        bail!("member {target} does not become the leader: {last}")
    }

    /// Returns the members' IDs, and the leader's index if all members agree on it.
    async fn ask(&self) -> Result<(Vec<u64>, Option<usize>)> {
        let (mut ids, mut leaders) = (Vec::new(), Vec::new());
        for member in &self.members {
            let mut client = member.clients().maintenance;
            let request = self.signed(member, StatusRequest {}).await?;
            let status = client.status(request).await?.into_inner();
            ids.push(status.header.map_or(0, |header| header.member_id));
            leaders.push(status.leader);
        }
        let is_unanimous = leaders.iter().all(|leader| *leader == leaders[0]);
        let leader = ids.iter().position(|id| *id == leaders[0]);
        Ok((ids, leader.filter(|_| is_unanimous)))
    }

    async fn hand_over(&self, from: usize, target_id: u64) -> Result<()> {
        let mut client = self.members[from].clients().maintenance;
        let request = MoveLeaderRequest { target_id };
        let request = self.signed(&self.members[from], request).await?;
        client.move_leader(request).await?;
        Ok(())
    }

    /// Waits until all members hold the same data. On timeout, the error describes the
    /// difference.
    pub(crate) async fn members_agree(&self) -> Result<()> {
        if self.role == Role::Alone {
            return Ok(());
        }
        let started = Instant::now();
        loop {
            let mut hashes = Vec::new();
            for member in &self.members {
                let mut client = member.clients().maintenance;
                let request = self.signed(member, HashKvRequest::default()).await?;
                let answer = client.hash_kv(request).await?.into_inner();
                hashes.push((answer.hash_revision, answer.compact_revision, answer.hash));
            }
            if hashes.iter().all(|hash| *hash == hashes[0]) {
                return Ok(());
            }
            if started.elapsed() > TIME_LIMIT {
                bail!("the members differ (revision, compacted, hash): {hashes:?}");
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Uses HTTP/2's small default window, so that the server soon notices a client that stops reading.
fn endpoint(address: &str) -> Endpoint {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    endpoint.initial_stream_window_size(65_535)
}
