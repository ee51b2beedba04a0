//! One side of the comparison: a single server, or a cluster that must behave like one.
//!
//! Requests go to the members in turn, so writes reach both leader and followers, and a read goes
//! to a different member than the write before it. The revisions must still match: a member
//! responds to a write only after applying it, and a linearizable read sees all writes.
//!
//! As in etcd, some responses come from local state and may lag: serializable reads, hashes, the
//! lease list, the start of a watch, and the header of a keep-alive. Before such a request, a
//! linearizable read brings the member up to date.

use crate::call::Caller;
use crate::gateway::Gateway;
use crate::outcome::Outcome;
use crate::request::Request;
use crate::support::client::Client;
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Settings};
use crate::support::requests::get_request;

pub struct Side {
    cluster: Cluster,
    callers: Vec<Caller>,
    turn: usize,
    speaks_json: bool,
}

impl Side {
    /// If `speaks_json` is true, requests use the JSON gateway where possible.
    pub async fn start(
        program: Program,
        size: usize,
        speaks_json: bool,
        arguments: &[&str],
    ) -> Side {
        // Skip fsync. Durability has its own tests.
        let settings = Settings::new(program)
            .argument("--unsafe-no-fsync")
            .log_level("error");
        let settings = arguments
            .iter()
            .fold(settings, |settings, argument| settings.argument(argument));
        let mut side = Side {
            cluster: Cluster::start(&vec![program; size], settings).await,
            callers: Vec::new(),
            turn: 0,
            speaks_json,
        };
        side.connect();
        side
    }

    fn connect(&mut self) {
        let callers = self.cluster.servers.iter().map(|member| {
            let gateway = self.speaks_json.then(|| Gateway::new(&member.url()));
            Caller::new(member.channel(), gateway)
        });
        self.callers = callers.collect();
    }

    /// Sends a request to the current member.
    pub async fn call(&self, request: &Request) -> Outcome {
        Outcome::read(request, self.caller().call(request).await)
    }

    pub fn caller(&self) -> &Caller {
        &self.callers[self.turn]
    }

    /// A client of the member that serves all watches. [`Side::settle_watched`] brings it up to
    /// date.
    pub fn watched(&self) -> Client {
        self.cluster.servers[0].client()
    }

    /// Switches to the next member, which receives the requests that follow.
    pub fn pass_turn(&mut self) {
        self.turn = (self.turn + 1) % self.cluster.servers.len();
    }

    /// Waits until the current member has applied all writes.
    pub async fn settle(&self) {
        self.catch_up(self.turn).await;
    }

    pub async fn settle_watched(&self) {
        self.catch_up(0).await;
    }

    async fn catch_up(&self, member: usize) {
        if self.cluster.servers.len() > 1 {
            let read = get_request("settle");
            let answer = self.callers[member].call(&Request::Range(read)).await;
            let failure = answer.failure;
            assert!(failure.is_none(), "member {member}: {failure:?}");
        }
    }

    /// If `is_killed` is true, kills and restarts all members at once. Otherwise does a graceful
    /// rolling restart.
    pub async fn restart(&mut self, is_killed: bool) {
        if is_killed {
            self.cluster.restart_all().await;
        } else {
            for member in &mut self.cluster.servers {
                member.terminate().await;
                member.restart().await;
            }
        }
        self.connect();
    }

    /// Each member's state and the end of its log.
    pub fn log(&mut self) -> String {
        self.cluster.logs()
    }
}
