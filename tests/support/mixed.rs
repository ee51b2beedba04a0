//! A cluster whose members may be real etcd or stele. Its methods are the steps that an operator
//! takes to change the membership.
//!
//! Members are numbered from 0. A replacement member takes over the number, the ports and the log
//! file of the old member, so clients can keep their addresses. Each step retries until it
//! succeeds, and panics after [`PATIENCE`]. If a test fails, the cluster keeps the members' logs
//! and prints their paths.

use std::fmt::Debug;
use std::time::Instant;

use stele::proto::client::etcdserverpb::{
    Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
    MoveLeaderRequest, RangeRequest, StatusRequest,
};
use tonic::Code;

use super::agreement;
use super::process::{Membership, Program, Server, Settings};
use super::requests::get_request;
use super::rpc::{Client, PATIENCE, PAUSE, ROOT};

pub struct Cluster {
    /// The settings of members that join later.
    settings: Settings,
    pub servers: Vec<Server>,
    /// The numbers of the members that vote.
    voters: Vec<usize>,
}

/// A time limit for a polling loop.
pub struct Wait {
    what: &'static str,
    started: Instant,
}

impl Wait {
    pub fn until(what: &'static str) -> Wait {
        let started = Instant::now();
        Wait { what, started }
    }

    /// Pauses before the next attempt. Once [`PATIENCE`] has passed, panics and prints `last`, the
    /// result of the last attempt.
    pub async fn again(&self, last: impl Debug) {
        let is_in_time = self.started.elapsed() < PATIENCE;
        assert!(is_in_time, "waited in vain until {}: {last:?}", self.what);
        tokio::time::sleep(PAUSE).await;
    }
}

impl Cluster {
    /// Starts a new cluster with one member for each program, and waits until each serves.
    pub async fn start(programs: &[Program], settings: Settings) -> Cluster {
        Cluster::start_with(programs, settings, |_, _| {}).await
    }

    /// Like [`Cluster::start`], but `adjust` may change the settings of each member, by number.
    pub async fn start_with(
        programs: &[Program],
        settings: Settings,
        adjust: impl Fn(usize, &mut Settings),
    ) -> Cluster {
        let adjust = |number, server: &mut Server| adjust(number, server.settings_mut());
        Cluster::start_prepared(programs, settings, adjust).await
    }

    /// Like [`Cluster::start_with`], but `adjust` may also fill the member's data directory.
    pub async fn start_prepared(
        programs: &[Program],
        settings: Settings,
        adjust: impl Fn(usize, &mut Server),
    ) -> Cluster {
        let names: Vec<String> = (0..programs.len()).map(name).collect();
        let prepare = |servers: &mut [Server]| {
            for (number, server) in servers.iter_mut().enumerate() {
                server.settings_mut().program = programs[number];
                adjust(number, server);
            }
        };
        let servers = Server::start_named(&settings, &names, prepare).await;
        Cluster {
            servers: servers.unwrap_or_else(|error| panic!("{error}")),
            voters: (0..programs.len()).collect(),
            settings,
        }
    }

    pub fn voters(&self) -> Vec<usize> {
        self.voters.clone()
    }

    /// The client URLs of the voters.
    pub fn urls(&self) -> Vec<String> {
        let url = |number: &usize| self.servers[*number].url();
        self.voters.iter().map(url).collect()
    }

    /// A client of a voter, logged in as `user` if auth is on.
    pub async fn client(&self, number: usize, user: &str) -> Client {
        let client = Client::new(&self.servers[number].url()).log_in(user).await;
        client.unwrap_or_else(|status| panic!("{user} at member {number}: {status}"))
    }

    pub async fn root(&self, number: usize) -> Client {
        self.client(number, ROOT).await
    }

    /// Looks up a member in the member list, using the client `root`. `None` if it is not listed.
    pub async fn listed(&self, number: usize, root: &Client) -> Option<Member> {
        let list = root.must(MemberListRequest { linearizable: true }).await;
        let url = self.servers[number].peer_url();
        let mut members = list.members.into_iter();
        members.find(|member| member.peer_ur_ls.contains(&url))
    }

    pub async fn id(&self, number: usize, root: &Client) -> u64 {
        let listed = self.listed(number, root).await;
        listed.expect("the member is listed").id
    }

    /// Makes a voter the leader.
    pub async fn lead(&self, number: usize) {
        let root = self.root(number).await;
        let target_id = self.id(number, &root).await;
        let wait = Wait::until("the leadership has moved");
        loop {
            let leader = root.must(StatusRequest {}).await.leader;
            if leader == target_id {
                return;
            }
            let mut answer = None;
            for voter in self.voters() {
                if self.id(voter, &root).await == leader {
                    let request = MoveLeaderRequest { target_id };
                    answer = Some(self.root(voter).await.call(request).await);
                }
            }
            wait.again(answer).await;
        }
    }

    /// Removes a member from the member list. `through` is the number of the voter that gets the
    /// request. Does not stop the removed member's process.
    pub async fn remove(&mut self, number: usize, through: usize) {
        let root = self.root(through).await;
        let wait = Wait::until("the member is removed");
        while let Some(Member { id, .. }) = self.listed(number, &root).await {
            if let Err(status) = root.call(MemberRemoveRequest { id }).await {
                wait.again(status).await;
            }
        }
        self.voters.retain(|voter| *voter != number);
    }

    /// Reserves the ports for a further member, and returns its number.
    pub fn reserve(&mut self) -> usize {
        self.servers.push(Server::create(self.settings.clone()));
        self.servers.len() - 1
    }

    /// Adds a learner to the member list, but does not start it. `through` is the number of the
    /// voter that gets the request.
    pub async fn add_learner(&self, number: usize, through: usize) {
        let root = self.root(through).await;
        let wait = Wait::until("the learner is added");
        while self.listed(number, &root).await.is_none() {
            let request = MemberAddRequest {
                peer_ur_ls: vec![self.servers[number].peer_url()],
                is_learner: true,
            };
            if let Err(status) = root.call(request).await {
                wait.again(status).await;
            }
        }
    }

    /// Starts an added learner on an empty directory, without waiting for it.
    pub fn spawn_learner(&mut self, number: usize, program: Program) {
        let entry = |number: usize| format!("{}={}", name(number), self.servers[number].peer_url());
        let members = self.voters().into_iter().chain([number]);
        let entries: Vec<String> = members.map(entry).collect();
        let server = &mut self.servers[number];
        if server.data_dir().exists() {
            server.wipe().unwrap();
        }
        server.settings_mut().program = program;
        server.settings_mut().membership = Some(Membership {
            name: name(number),
            advertised_peer_url: server.peer_url(),
            initial_cluster: entries.join(","),
            is_new_cluster: false,
        });
        server.spawn();
    }

    /// Whether a member responds to clients. Unlike [`Server::wait_until_ready`], this works for
    /// learners too, because it uses a serializable read.
    pub async fn serves(&self, number: usize) -> bool {
        let read = RangeRequest {
            serializable: true,
            ..get_request("ready")
        };
        match Client::new(&self.servers[number].url()).call(read).await {
            Ok(_) => true,
            // With auth on, a member refuses this anonymous call.
            Err(status) => status.code() == Code::InvalidArgument,
        }
    }

    pub async fn wait_until_serving(&mut self, number: usize) {
        let wait = Wait::until("the member serves");
        while !self.serves(number).await {
            assert!(self.servers[number].is_running(), "member {number} exited");
            wait.again(number).await;
        }
    }

    /// Adds a learner, starts it, and waits until it serves.
    pub async fn join(&mut self, number: usize, program: Program, through: usize) {
        self.add_learner(number, through).await;
        self.spawn_learner(number, program);
        self.wait_until_serving(number).await;
    }

    /// Promotes a learner. `through` is the number of the voter that gets the request.
    pub async fn promote(&mut self, number: usize, through: usize) {
        let root = self.root(through).await;
        let wait = Wait::until("the learner is promoted");
        let id = self.id(number, &root).await;
        while self.listed(number, &root).await.unwrap().is_learner {
            if let Err(status) = root.call(MemberPromoteRequest { id }).await {
                wait.again(status).await;
            }
        }
        self.voters.push(number);
        self.voters.sort_unstable();
    }

    /// Panics if a voter has exited.
    pub fn assert_running(&mut self) {
        for number in self.voters() {
            let status = self.servers[number].exit_status();
            assert_eq!(status, None, "member {number} exited");
        }
    }

    /// Panics unless all voters run and all members have the same state. See [`agreement`].
    pub async fn assert_agreement(&mut self) {
        self.assert_running();
        if let Err(difference) = agreement::compare(&self.urls()).await {
            panic!("{difference:#}");
        }
        self.assert_running();
    }

    fn keep_logs(&mut self) -> std::io::Result<()> {
        let kept = tempfile::Builder::new().prefix("stele-logs-").tempdir()?;
        let kept = kept.keep();
        for (number, server) in self.servers.iter_mut().enumerate() {
            if server.log_path().exists() {
                let path = kept.join(name(number));
                std::fs::copy(server.log_path(), &path)?;
                let (program, runs) = (server.program(), server.is_running());
                println!("{program:?}, running: {runs}, log: {}", path.display());
                if !runs {
                    println!("{}", server.log_tail());
                }
            }
        }
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Err(error) = self.keep_logs()
        {
            println!("the members' logs are lost: {error}");
        }
    }
}

/// Returns etcd and stele, with etcd first if the seed is even. Callers alternate between the two
/// when they create members, so the first program runs on the majority of the members.
pub fn programs(seed: u64) -> [Program; 2] {
    match seed % 2 {
        0 => [Program::Etcd, Program::Stele],
        _ => [Program::Stele, Program::Etcd],
    }
}

fn name(number: usize) -> String {
    format!("member{number}")
}
