//! The cluster of all tests. Each member is a child process that runs stele or real etcd, and may
//! be behind a [`proxy`](super::proxy).
//!
//! Members are numbered from 0. A replacement takes over the number, the ports and the log file of
//! the old member, so clients can keep their addresses. Dropping the cluster kills its processes.
//! If the test has failed, the cluster first prints the end of each log and keeps the whole logs.
//!
//! This file starts and restarts members. [`leadership`] finds and moves the leader, [`membership`]
//! adds and removes members, and [`agreement`] compares their state.

pub mod agreement;
pub mod leadership;
mod membership;

use std::fmt::Display;
use std::path::PathBuf;

use super::client::{ATTEMPT, Client, PASSWORD, ROOT};
use super::process::{Membership, Program, Server, Settings};
use super::proxy::{Mode, Network};
use super::wait::Wait;
use super::web::fetch;

pub struct Cluster {
    pub servers: Vec<Server>,
    /// The links between the members. It has an effect only with [`Settings::behind_proxy`].
    pub network: Network,
    /// The cluster uses this to query its members once auth is on.
    pub root_password: String,
    /// The settings of members that join later.
    settings: Settings,
    /// The numbers of the members that vote, ascending.
    voters: Vec<usize>,
}

impl Cluster {
    /// Starts a new cluster with one member for each program, and waits until each serves.
    pub async fn start(programs: &[Program], settings: Settings) -> Cluster {
        Cluster::start_with(programs, settings, |_, _| {}).await
    }

    /// Like [`Cluster::start`], but `prepare` may first change each member's settings or fill its
    /// data directory.
    pub async fn start_with(
        programs: &[Program],
        settings: Settings,
        mut prepare: impl FnMut(usize, &mut Server),
    ) -> Cluster {
        let names: Vec<String> = (0..programs.len()).map(name).collect();
        let started = Cluster::start_named(&names, settings, |number, server| {
            server.settings_mut().program = programs[number];
            prepare(number, server);
        });
        started.await.unwrap_or_else(|error| panic!("{error}"))
    }

    /// Like [`Cluster::start_with`], with one member for each name. Such a cluster cannot grow.
    pub async fn start_named(
        names: &[impl AsRef<str>],
        settings: Settings,
        mut prepare: impl FnMut(usize, &mut Server),
    ) -> Result<Cluster, String> {
        let (network, voters) = (Network::new(), Vec::from_iter(0..names.len()));
        let create_all = || {
            let create = |&number| Server::create_in(&network, number, settings.clone());
            let mut servers: Vec<Server> = voters.iter().map(create).collect();
            let names = || names.iter().map(AsRef::as_ref);
            let initial_cluster = initial_cluster(names().zip(&servers));
            for (number, (name, server)) in names().zip(&mut servers).enumerate() {
                server.settings_mut().membership = Some(Membership {
                    name: name.to_owned(),
                    advertised_peer_url: server.advertised_peer_url(),
                    initial_cluster: initial_cluster.clone(),
                    is_new_cluster: true,
                });
                prepare(number, server);
            }
            servers
        };
        Ok(Cluster {
            servers: Server::start_together(create_all).await?,
            root_password: PASSWORD.to_owned(),
            network,
            settings,
            voters,
        })
    }

    pub fn voters(&self) -> Vec<usize> {
        self.voters.clone()
    }

    /// The client URLs of the voters.
    pub fn urls(&self) -> Vec<String> {
        let url = |number: &usize| self.servers[*number].url();
        self.voters.iter().map(url).collect()
    }

    /// A client of a voter, logged in as `user` if auth is on. Its calls end after [`ATTEMPT`].
    pub async fn client(&self, number: usize, user: &str) -> Client {
        let client = self.servers[number].client().timeout(ATTEMPT);
        let client = client.log_in(user).await;
        client.unwrap_or_else(|status| panic!("{user} at member {number}: {status}"))
    }

    pub async fn root(&self, number: usize) -> Client {
        self.client(number, ROOT).await
    }

    /// Waits until a voter serves linearizable reads.
    pub async fn wait_until_ready(&mut self, number: usize) {
        if let Err(reason) = self.servers[number].wait_until_ready().await {
            panic!("member {number} does not start: {reason}");
        }
    }

    /// Waits until all members know that the cluster version is 3.`minor`.
    pub async fn wait_for_version(&self, minor: u32) {
        let wait = Wait::until("the cluster version is decided");
        let expected = format!(r#""etcdcluster":"3.{minor}.0""#);
        for server in &self.servers {
            loop {
                match fetch(&server.address(), "GET", "/version").await {
                    Ok((_, text)) if text.contains(&expected) => break,
                    answer => wait.again(answer).await,
                }
            }
        }
    }

    /// Kills a voter if it is running, starts it, and waits until it serves.
    pub async fn restart(&mut self, number: usize, failpoint: Option<&str>) {
        let server = &mut self.servers[number];
        server.kill();
        match failpoint {
            Some(point) => server.spawn_with_failpoint(point),
            None => server.spawn(),
        }
        self.wait_until_ready(number).await;
    }

    pub fn kill_all(&mut self) {
        self.servers.iter_mut().for_each(Server::kill);
    }

    /// Kills all members, starts the voters, and waits until each serves.
    pub async fn restart_all(&mut self) {
        self.kill_all();
        for number in self.voters() {
            self.servers[number].spawn();
        }
        for number in self.voters() {
            self.wait_until_ready(number).await;
        }
    }

    /// Sets the links between one member and all other voters.
    pub fn set_links(&self, number: usize, outgoing: Mode, incoming: Mode) {
        assert!(self.settings.has_proxy, "the members have no proxies");
        for &other in self.voters.iter().filter(|other| **other != number) {
            self.network.set(number, other, outgoing);
            self.network.set(other, number, incoming);
        }
    }

    /// Panics if a voter has exited.
    pub fn assert_running(&mut self) {
        for number in self.voters() {
            let status = self.servers[number].exit_status();
            assert_eq!(status, None, "member {number} exited");
        }
    }

    /// No member has been named by a comparison, put in quarantine, or refused for its history.
    pub fn assert_no_findings(&self) {
        let findings = [
            "data inconsistency",
            "this member is damaged",
            "another history",
        ];
        for server in &self.servers {
            let log = std::fs::read_to_string(server.log_path()).unwrap();
            let is_finding = |line: &&str| findings.iter().any(|words| line.contains(words));
            assert_eq!(log.lines().find(is_finding), None);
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

    /// Each member's state and the end of its log.
    pub fn logs(&mut self) -> String {
        let log = |(number, server): (usize, &mut Server)| {
            let (program, runs, tail) = (server.program(), server.is_running(), server.log_tail());
            format!("--- member {number}, {program:?}, running: {runs}\n{tail}\n")
        };
        self.servers.iter_mut().enumerate().map(log).collect()
    }

    /// Copies the logs to a folder that outlives the test.
    pub fn keep_logs(&self) -> std::io::Result<PathBuf> {
        let kept = tempfile::Builder::new().prefix("stele-logs-").tempdir()?;
        for (number, server) in self.servers.iter().enumerate() {
            if server.log_path().exists() {
                std::fs::copy(server.log_path(), kept.path().join(name(number)))?;
            }
        }
        Ok(kept.keep())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}the whole logs: {:?}", self.logs(), self.keep_logs());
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

/// The value of `--initial-cluster`.
fn initial_cluster<'a>(members: impl Iterator<Item = (impl Display, &'a Server)>) -> String {
    let entries = members.map(|(name, server)| format!("{name}={}", server.advertised_peer_url()));
    entries.collect::<Vec<_>>().join(",")
}
