//! The servers under test. Each is a child process, or a cluster of them, and all get the same
//! flags.

use std::time::Duration;

use stele::internals::proto::etcdserverpb::RangeRequest;

use crate::keys::KeySpace;
use crate::lean::LeanClient;
use crate::options::{Kind, Options};
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};
use crate::usage::Processes;
use crate::wire::Wire;

/// Large enough for the history of long rounds. The quota does not affect speed.
const QUOTA: &str = "--quota-backend-bytes=17179869184";

/// The size of a target and of its data.
pub struct Setup {
    pub members: usize,
    pub keys: usize,
    pub value_bytes: usize,
}

/// A running server and its data set, shared by the scenarios of a suite.
pub struct Target {
    pub kind: Kind,
    pub server: Server,
    /// The other members of its cluster.
    pub others: Vec<Server>,
    pub keys: KeySpace,
    pub value_bytes: usize,
    /// Whether even small calls use tonic's client instead of [`LeanClient`].
    is_tonic_only: bool,
}

impl Target {
    /// Starts the members, each in an empty directory.
    pub async fn start(kind: Kind, setup: &Setup, options: &Options) -> Target {
        let program = match kind {
            Kind::Etcd => Program::Etcd,
            Kind::Former => Program::FormerStele,
            Kind::Stele => Program::Stele,
        };
        let settings = Settings::new(program).below(&options.data).argument(QUOTA);
        let members = setup.members;
        let (server, others) = if members == 1 {
            (Server::start(settings).await, Vec::new())
        } else {
            let mut cluster = Cluster::start(&vec![program; members], settings).await;
            let mut all = std::mem::take(&mut cluster.servers);
            (all.remove(0), all)
        };
        Target {
            kind,
            server,
            others,
            keys: KeySpace::new(setup.keys),
            value_bytes: setup.value_bytes,
            is_tonic_only: options.is_tonic_only,
        }
    }

    /// The processes of all members.
    pub fn processes(&self) -> Processes {
        let ids = self.members().map(Server::process_id);
        Processes::new(ids.map(|id| id.expect("the server runs")))
    }

    /// Waits up to a minute until the members use less than a tenth of a processor, so that
    /// background work from an earlier load is not measured.
    pub async fn wait_until_idle(&self) {
        let processes = self.processes();
        for _ in 0..300 {
            let before_us = processes.cpu_us();
            tokio::time::sleep(Duration::from_millis(200)).await;
            if processes.cpu_us() - before_us < 20_000 {
                return;
            }
        }
    }

    pub fn members(&self) -> impl Iterator<Item = &Server> {
        std::iter::once(&self.server).chain(&self.others)
    }

    /// Waits until every member has applied what was written.
    pub async fn settle(&self) {
        for member in self.members() {
            let read = RangeRequest {
                key: self.keys.key(0),
                ..RangeRequest::default()
            };
            Wire::new(member.channel()).range(read).await;
        }
    }

    /// Creates clients that share the number of connections given by [`connections`]. The
    /// connections are assigned to the members round-robin, starting with the leader.
    pub fn wires(&self, clients: usize) -> Vec<Wire> {
        let members: Vec<&Server> = self.members().collect();
        let shared: Vec<Wire> = (0..connections(clients))
            .map(|number| Wire::new(members[number % members.len()].channel()))
            .collect();
        shared.iter().cycle().take(clients).cloned().collect()
    }

    /// Like [`Target::wires`], but uses [`LeanClient`], which supports only small unary calls.
    pub fn lean_wires(&self, clients: usize) -> Vec<Wire> {
        if self.is_tonic_only {
            return self.wires(clients);
        }
        let addresses: Vec<String> = self.members().map(Server::address).collect();
        let mut shared = self.wires(clients);
        shared.truncate(connections(clients));
        for (wire, address) in shared.iter_mut().zip(addresses.iter().cycle()) {
            wire.lean = Some(LeanClient::connect(address.clone()));
        }
        shared.iter().cycle().take(clients).cloned().collect()
    }
}

/// The number of connections for this many clients: 1 for 1, 8 for 64, and 32 for 1,000.
pub fn connections(clients: usize) -> usize {
    match clients {
        0..=8 => clients,
        9..=512 => 8,
        _ => 32,
    }
}

impl Drop for Target {
    /// Prints the servers' logs if the run has failed.
    fn drop(&mut self) {
        if std::thread::panicking() {
            for member in self.members() {
                eprintln!("{}'s log ends:\n{}", self.kind.name(), member.log_tail());
            }
        }
    }
}
