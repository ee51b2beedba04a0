//! The server that a script talks to: a single member, or the leader or a follower of a
//! three-member cluster. All must give the same responses.
//!
//! In a cluster the script always talks to the first member. After every start, leadership is
//! moved if necessary to give that member its role.

use std::time::{Duration, Instant};

use stele::proto::client::etcdserverpb::auth_client::AuthClient;
use stele::proto::client::etcdserverpb::maintenance_client::MaintenanceClient;
use stele::proto::client::etcdserverpb::{
    AuthenticateRequest, HashKvRequest, MoveLeaderRequest, StatusRequest,
};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use crate::member::{Member, Program};
use crate::show::Cluster;

/// The time limit for a cluster to settle.
const TIME_LIMIT: Duration = Duration::from_secs(120);
const PAUSE: Duration = Duration::from_millis(20);

/// Warnings that a busy machine can cause in any script.
const BUSY_MACHINE: [&str; 3] = [
    "heartbeats leave late",
    "the log has not been written for an election timeout",
    "the log is still not written",
];

/// Enough for a majority without the member that a script talks to.
const CLUSTER_SIZE: usize = 3;

/// The role of the member that the script talks to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Alone,
    Leader,
    Follower,
}

#[derive(Clone, Debug)]
pub(crate) struct Kind {
    pub(crate) program: Program,
    pub(crate) role: Role,
}

pub(crate) struct Server {
    role: Role,
    flags: Vec<String>,
    /// The first is the one that scripts talk to.
    members: Vec<Member>,
    /// In a cluster, the members' IDs and the leader's index.
    ids: Vec<u64>,
    leader: usize,
    /// Used to query the members once auth is enabled.
    root_password: Option<String>,
}

impl Server {
    pub(crate) async fn start(kind: &Kind, flags: Vec<String>) -> Result<Server, String> {
        let names: &[&str] = match kind.role {
            Role::Alone => &["default"],
            _ => &["default", "second", "third"][..CLUSTER_SIZE],
        };
        let mut tries = 0;
        loop {
            let members = names.iter().map(|name| Member::create(&kind.program, name));
            let mut server = Server {
                role: kind.role,
                flags: flags.clone(),
                members: members.collect::<Result<_, _>>()?,
                ids: Vec::new(),
                leader: 0,
                root_password: None,
            };
            tries += 1;
            match server.run().await {
                Ok(()) => return Ok(server),
                // Another process took one of the ports first.
                Err(error)
                    if tries < 3 && error.to_lowercase().contains("address already in use") => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Restarts all members together on the same directories. `kill` uses SIGKILL; a node
    /// inside this process always stops gracefully.
    pub(crate) async fn restart(&mut self, kill: bool) -> Result<(), String> {
        self.stop(kill).await?;
        self.run().await
    }

    pub(crate) async fn stop(&mut self, kill: bool) -> Result<(), String> {
        for member in &mut self.members {
            member.signal(kill)?;
        }
        for member in &mut self.members {
            member.stopped().await?;
        }
        Ok(())
    }

    pub(crate) fn set_root_password(&mut self, password: &str) {
        self.root_password = Some(password.to_owned());
    }

    /// Builds a request for a member, with root's token if auth is enabled.
    async fn signed<T>(&self, member: &Member, message: T) -> Result<Request<T>, Status> {
        let mut request = Request::new(message);
        if let Some(password) = &self.root_password {
            let login = AuthenticateRequest {
                name: "root".to_owned(),
                password: password.clone(),
            };
            match AuthClient::new(member.channel()).authenticate(login).await {
                Ok(response) => {
                    let token = response.into_inner().token.parse();
                    let token = token.map_err(|_| Status::internal("no token"))?;
                    request.metadata_mut().insert("token", token);
                }
                // Auth is off.
                Err(status) if status.code() == Code::FailedPrecondition => {}
                Err(status) => return Err(status),
            }
        }
        Ok(request)
    }

    pub(crate) fn address(&self) -> String {
        self.members[0].address()
    }

    /// A new channel, which connects on first use.
    pub(crate) fn channel(&self) -> Channel {
        self.members[0].channel()
    }

    /// A new TLS channel with a certificate from `tests/data/tls`.
    pub(crate) fn certified_channel(&self, certificate: &str) -> Channel {
        self.members[0].certified_channel(certificate)
    }

    /// The warnings and errors that our binaries have logged, except those that are normal when
    /// a cluster starts or stops.
    pub(crate) fn complaints(&self) -> Vec<String> {
        let mut complaints: Vec<_> = self.members.iter().flat_map(Member::complaints).collect();
        complaints.retain(|line| !BUSY_MACHINE.iter().any(|text| line.contains(text)));
        if self.role != Role::Alone {
            // Members warn about peers that are down or slow. The runs with a single member
            // check warnings.
            complaints.retain(|line| !line.contains("\"level\":\"warn\""));
        }
        complaints
    }

    async fn run(&mut self) -> Result<(), String> {
        let introductions: Vec<String> = self.members.iter().map(Member::introduction).collect();
        let cluster = introductions.join(",");
        for member in &mut self.members {
            member.run(&cluster, &self.flags).await?;
        }
        for member in &mut self.members {
            member.ready().await?;
        }
        if self.role != Role::Alone {
            self.take_role().await?;
        }
        Ok(())
    }

    /// The cluster as responses should describe it. `None` for a single member.
    pub(crate) fn cluster(&self) -> Option<Cluster> {
        Some(Cluster {
            leader: *self.ids.get(self.leader)?,
            others: self.ids[1..].iter().copied().collect(),
        })
    }

    /// Whether all members still report the expected leader. An unplanned election is not the
    /// script's fault.
    pub(crate) async fn has_kept_role(&self) -> bool {
        self.role == Role::Alone
            || matches!(self.ask().await, Ok((_, Some(leader))) if leader == self.leader)
    }

    /// Gives the first member its role.
    async fn take_role(&mut self) -> Result<(), String> {
        let leads = self.role == Role::Leader;
        let target = usize::from(!leads);
        self.move_leader(target, |leader| (leader == 0) == leads)
            .await
    }

    /// In a cluster, moves leadership to another member, but never to the first one.
    pub(crate) async fn change_leader(&mut self) -> Result<(), String> {
        let target = if self.leader == 1 { 2 } else { 1 };
        match self.role {
            Role::Alone => Ok(()),
            _ => self.move_leader(target, |leader| leader == target).await,
        }
    }

    /// Makes `target` the leader unless the current leader is acceptable. Waits until all
    /// members agree.
    async fn move_leader(
        &mut self,
        target: usize,
        is_good: impl Fn(usize) -> bool,
    ) -> Result<(), String> {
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
        Err(format!(
            "member {target} does not become the leader: {last}"
        ))
    }

    /// Returns the members' IDs, and the leader's index if all members agree on it.
    async fn ask(&self) -> Result<(Vec<u64>, Option<usize>), Status> {
        let (mut ids, mut leaders) = (Vec::new(), Vec::new());
        for member in &self.members {
            let mut client = MaintenanceClient::new(member.channel());
            let request = self.signed(member, StatusRequest {}).await?;
            let status = client.status(request).await?.into_inner();
            ids.push(status.header.map_or(0, |header| header.member_id));
            leaders.push(status.leader);
        }
        let is_unanimous = leaders.iter().all(|leader| *leader == leaders[0]);
        let leader = ids.iter().position(|id| *id == leaders[0]);
        Ok((ids, leader.filter(|_| is_unanimous)))
    }

    async fn hand_over(&self, from: usize, target_id: u64) -> Result<(), Status> {
        let mut client = MaintenanceClient::new(self.members[from].channel());
        let request = MoveLeaderRequest { target_id };
        let request = self.signed(&self.members[from], request).await?;
        client.move_leader(request).await?;
        Ok(())
    }

    /// Waits until all members hold the same data. On timeout, the error describes the
    /// difference.
    pub(crate) async fn members_agree(&self) -> Result<(), String> {
        if self.role == Role::Alone {
            return Ok(());
        }
        let started = Instant::now();
        loop {
            let mut hashes = Vec::new();
            for member in &self.members {
                let mut client = MaintenanceClient::new(member.channel());
                let request = HashKvRequest { revision: 0 };
                let answer = match self.signed(member, request).await {
                    Ok(request) => client.hash_kv(request).await,
                    Err(status) => Err(status),
                };
                let answer = answer
                    .map_err(|status| format!("hashkv: {status}"))?
                    .into_inner();
                hashes.push((answer.hash_revision, answer.compact_revision, answer.hash));
            }
            if hashes.iter().all(|hash| *hash == hashes[0]) {
                return Ok(());
            }
            if started.elapsed() > TIME_LIMIT {
                return Err(format!(
                    "the members differ (revision, compacted, hash): {hashes:?}"
                ));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}
