//! Runs members as child processes, with a proxy in front of each peer port.
//!
//! Members are numbered from 0. A member keeps its number, ports and proxy across restarts and
//! replacements, so clients need no updates. Dropping the cluster kills all its processes.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use stele::proto::client::etcdserverpb::{
    LeaseGrantRequest, LeaseTimeToLiveRequest, Member as Listed, MemberAddRequest,
    MemberListRequest, MemberRemoveRequest, StatusRequest, StatusResponse,
};

use crate::clock::WallClock;
use crate::plan::Plan;
use crate::proxy::{Mode, Network, Proxy};
use crate::support::client::Clients;
use crate::support::ports::free_port;
use crate::support::process::{Membership, Server, Settings};

/// Timeout for anything that must happen eventually.
pub const PATIENCE: Duration = Duration::from_secs(90);

const PAUSE: Duration = Duration::from_millis(20);

/// Timeout of a Status call to a member.
const ANSWER: Duration = Duration::from_secs(1);

struct Member {
    server: Server,
    proxy: Proxy,
    /// False once the member has been removed from the cluster.
    is_present: bool,
    clock: Option<WallClock>,
}

pub struct Cluster {
    pub election_timeout: Duration,
    pub network: Network,
    members: Vec<Member>,
}

impl Cluster {
    /// Starts all members on empty directories and waits until each serves.
    pub async fn start(plan: &Plan) -> Cluster {
        Cluster::start_with(plan, |_, settings| settings).await
    }

    /// Like [`Cluster::start`], but `adapt` may change the settings of each member, by number.
    pub async fn start_with(
        plan: &Plan,
        mut adapt: impl FnMut(usize, Settings) -> Settings,
    ) -> Cluster {
        let mut cluster = Cluster {
            election_timeout: Duration::from_millis(plan.election_ms),
            network: Network::new(),
            members: Vec::new(),
        };
        for number in 0..plan.members {
            let mut server = Server::create(adapt(number, settings(plan, number)));
            let target: SocketAddr = server.peer_url().replace("http://", "").parse().unwrap();
            let proxy = Proxy::start(&cluster.network, number, free_port(), target).await;
            let clock = plan
                .has_clocks
                .then(|| WallClock::create(server.log_path()).unwrap());
            let variables = clock.iter().flat_map(WallClock::environment);
            server.settings_mut().environment.extend(variables);
            cluster.members.push(Member {
                server,
                proxy: proxy.expect("the port is free"),
                is_present: true,
                clock,
            });
        }
        for number in cluster.present() {
            cluster.introduce(number, true);
        }
        cluster.restart_all().await;
        cluster
    }

    /// The members that belong to the cluster.
    pub fn present(&self) -> Vec<usize> {
        let is_present = |number: &usize| self.members[*number].is_present;
        (0..self.members.len()).filter(is_present).collect()
    }

    /// Start this server only through [`Cluster::spawn`], which registers the process id with the
    /// network.
    pub fn server(&mut self, number: usize) -> &mut Server {
        &mut self.members[number].server
    }

    pub fn urls(&self) -> Vec<String> {
        let present = self.members.iter().filter(|member| member.is_present);
        present.map(|member| member.server.url()).collect()
    }

    pub fn clients(&self, number: usize) -> Clients {
        self.members[number].server.clients()
    }

    pub fn address(&self, number: usize) -> String {
        self.members[number].server.address()
    }

    /// A number from the member's `/proc/PID/status`, such as `Threads`. A member that has exited
    /// has no memory figures.
    pub fn process_status(&self, number: usize, name: &str) -> Option<u64> {
        let process_id = self.members[number].server.process_id()?;
        let status = std::fs::read_to_string(format!("/proc/{process_id}/status")).ok()?;
        let (_, rest) = status.split_once(&format!("\n{name}:"))?;
        rest.split_whitespace().next()?.parse().ok()
    }

    /// Sets the bootstrap flags for a member's first start.
    fn introduce(&mut self, number: usize, is_new_cluster: bool) {
        let name = |number: usize| format!("member{number}");
        let initial_cluster: Vec<String> = self
            .present()
            .into_iter()
            .map(|number| format!("{}={}", name(number), self.members[number].proxy.url()))
            .collect();
        let member = &mut self.members[number];
        member.server.settings_mut().membership = Some(Membership {
            name: name(number),
            advertised_peer_url: member.proxy.url(),
            initial_cluster: initial_cluster.join(","),
            is_new_cluster,
        });
    }

    /// Starts the process without waiting for it.
    pub fn spawn(&mut self, number: usize, failpoint: Option<&str>) {
        let server = &mut self.members[number].server;
        match failpoint {
            Some(point) => server.spawn_with_failpoint(point),
            None => server.spawn(),
        }
        self.network.register(number, server.process_id().unwrap());
    }

    pub async fn wait_until_ready(&mut self, number: usize) {
        if let Err(reason) = self.members[number].server.wait_until_ready().await {
            panic!("member {number} does not start: {reason}\n{}", self.logs());
        }
    }

    /// Kills a member if it is running, starts it, and waits until it serves.
    pub async fn restart(&mut self, number: usize, failpoint: Option<&str>) {
        self.server(number).kill();
        self.spawn(number, failpoint);
        self.wait_until_ready(number).await;
    }

    pub fn kill_all(&mut self) {
        for member in &mut self.members {
            member.server.kill();
        }
    }

    /// Kills all members, starts them, and waits until each serves.
    pub async fn restart_all(&mut self) {
        self.kill_all();
        for number in self.present() {
            self.spawn(number, None);
        }
        for number in self.present() {
            self.wait_until_ready(number).await;
        }
    }

    /// Like `restart_all`, but with empty data directories.
    pub async fn restart_empty(&mut self) {
        self.kill_all();
        for number in self.present() {
            self.server(number).wipe().unwrap();
        }
        self.restart_all().await;
    }

    /// Kills all members, and restarts `survivor` with `--force-new-cluster`. Later starts do not
    /// get that flag.
    pub async fn force_new(&mut self, survivor: usize) {
        for (number, member) in self.members.iter_mut().enumerate() {
            member.is_present = number == survivor;
        }
        let flag = "--force-new-cluster".to_owned();
        self.server(survivor).settings_mut().arguments.push(flag);
        self.restart_all().await;
        self.server(survivor).settings_mut().arguments.pop();
    }

    /// Sets the links between one member and all others.
    pub fn set_links(&self, number: usize, outgoing: Mode, incoming: Mode) {
        for other in self.present() {
            if other != number {
                self.network.set(number, other, outgoing);
                self.network.set(other, number, incoming);
            }
        }
    }

    /// Sets the offset of a member's wall clock, and waits until the member has seen the new time.
    pub async fn jump_clock(&self, number: usize, seconds: i64) {
        const TOLERANCE_SECONDS: u64 = 5;
        let clock = self.clock(number);
        let place = clock.log_end().expect("there is a log");
        clock.set(seconds).unwrap();
        let started = Instant::now();
        while !clock.is_seen(place, seconds, TOLERANCE_SECONDS).unwrap() {
            self.wait_a_moment(started, "clock jump", &seconds).await;
        }
    }

    pub fn clock(&self, number: usize) -> &WallClock {
        let clock = self.members[number].clock.as_ref();
        clock.expect("the plan has clocks")
    }

    /// Grants a short lease through a member and checks that it expires, but not early.
    pub async fn outlive_lease(&self, number: usize) {
        let started = Instant::now();
        let (granted, lease) = loop {
            let granted = Instant::now();
            let request = LeaseGrantRequest { ttl: 1, id: 0 };
            match self.clients(number).lease.lease_grant(request).await {
                Ok(reply) => break (granted, reply.into_inner()),
                Err(status) => self.wait_a_moment(started, "lease grant", &status).await,
            }
        };
        let seconds = u64::try_from(lease.ttl).expect("a lease has positive seconds");
        let started = Instant::now();
        loop {
            let request = LeaseTimeToLiveRequest {
                id: lease.id,
                keys: false,
            };
            let mut clients = self.clients(number);
            match clients.lease.lease_time_to_live(request).await {
                Ok(reply) if reply.get_ref().ttl == -1 => break,
                other => self.wait_a_moment(started, "lease expiry", &other).await,
            }
        }
        assert!(
            granted.elapsed() >= Duration::from_secs(seconds),
            "a lease of {seconds} s is gone after {:?}\n{}",
            granted.elapsed(),
            self.logs()
        );
    }

    /// Panics if a member has exited unexpectedly.
    pub fn assert_running(&mut self) {
        for number in self.present() {
            if let Some(status) = self.server(number).exit_status() {
                panic!("member {number} exited with {status}\n{}", self.logs());
            }
        }
    }

    pub async fn status(&self, number: usize) -> Option<StatusResponse> {
        let mut clients = self.clients(number);
        let answer = clients.maintenance.status(StatusRequest {});
        let answer = tokio::time::timeout(ANSWER, answer).await;
        Some(answer.ok()?.ok()?.into_inner())
    }

    /// Waits for a leader that a majority agrees on, including the leader itself.
    pub async fn leader(&self) -> usize {
        let started = Instant::now();
        while started.elapsed() < PATIENCE {
            let mut statuses = Vec::new();
            for number in self.present() {
                statuses.extend(self.status(number).await.map(|status| (number, status)));
            }
            let newest = statuses.iter().map(|(_, status)| status.raft_term).max();
            let leads = |status: &StatusResponse| {
                let id = status.header.as_ref().map(|header| header.member_id);
                id == Some(status.leader) && Some(status.raft_term) == newest
            };
            if let Some((number, status)) = statuses.iter().find(|(_, status)| leads(status)) {
                let leader = status.leader;
                let followers = statuses
                    .iter()
                    .filter(|(_, status)| status.leader == leader);
                if followers.count() > self.present().len() / 2 {
                    return *number;
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
        panic!("there is no leader\n{}", self.logs());
    }

    /// Returns the number of any present member except the given one.
    fn other_than(&self, number: usize) -> usize {
        let other = self.present().into_iter().find(|other| *other != number);
        other.expect("there is another member")
    }

    /// A linearizable member list, read through the given member.
    pub async fn list(&self, number: usize) -> Vec<Listed> {
        let started = Instant::now();
        loop {
            let request = MemberListRequest { linearizable: true };
            match self.clients(number).cluster.member_list(request).await {
                Ok(reply) => return reply.into_inner().members,
                Err(status) => self.wait_a_moment(started, "member list", &status).await,
            }
        }
    }

    /// Looks up a member's id in the member list, or returns `None` if it is not listed. `number`
    /// is the member to look for, and `through` is the member to ask.
    pub async fn id_of(&self, number: usize, through: usize) -> Option<u64> {
        let url = self.members[number].proxy.url();
        let mut list = self.list(through).await.into_iter();
        Some(list.find(|listed| listed.peer_ur_ls.contains(&url))?.id)
    }

    /// Removes a member, stops it and wipes its data.
    pub async fn remove(&mut self, number: usize) {
        let started = Instant::now();
        let other = self.other_than(number);
        while let Some(id) = self.id_of(number, other).await {
            let request = MemberRemoveRequest { id };
            match self.clients(other).cluster.member_remove(request).await {
                Ok(_) => break,
                Err(status) => self.wait_a_moment(started, "member remove", &status).await,
            }
        }
        // Kill the process, because it exits by itself only if it has learned of its removal.
        self.server(number).kill();
        self.server(number).wipe().unwrap();
        self.members[number].is_present = false;
    }

    /// Adds a removed member again, starts it empty, and waits until it serves.
    pub async fn add(&mut self, number: usize) {
        let started = Instant::now();
        let other = self.other_than(number);
        while self.id_of(number, other).await.is_none() {
            let request = MemberAddRequest {
                peer_ur_ls: vec![self.members[number].proxy.url()],
                is_learner: false,
            };
            match self.clients(other).cluster.member_add(request).await {
                Ok(_) => break,
                Err(status) => self.wait_a_moment(started, "member add", &status).await,
            }
        }
        self.members[number].is_present = true;
        self.introduce(number, false);
        self.restart(number, None).await;
    }

    /// Pauses before a retry while the cluster recovers. Panics once `PATIENCE` has passed.
    async fn wait_a_moment(&self, started: Instant, what: &str, last: &impl std::fmt::Debug) {
        assert!(
            started.elapsed() < PATIENCE,
            "{what} timed out: {last:?}\n{}",
            self.logs()
        );
        tokio::time::sleep(PAUSE).await;
    }

    /// The last lines of each member's log.
    pub fn logs(&self) -> String {
        let log = |number: usize| {
            let log = self.members[number].server.log_tail();
            let program = self.members[number].server.program();
            format!("--- member {number}, {program:?}\n{log}\n")
        };
        (0..self.members.len()).map(log).collect()
    }
}

fn settings(plan: &Plan, number: usize) -> Settings {
    let mut settings = Settings::new(plan.programs[number % plan.programs.len()])
        .argument(&format!("--heartbeat-interval={}", plan.election_ms / 10))
        .argument(&format!("--election-timeout={}", plan.election_ms))
        .argument("--watch-progress-notify-interval=200ms");
    for argument in &plan.arguments {
        settings = settings.argument(argument);
    }
    settings
}
