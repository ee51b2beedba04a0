//! The steps that an operator takes to change the members of a [`Cluster`].
//!
//! Each step retries until it succeeds. `through` is the number of the voter that gets the request.

use stele::proto::client::etcdserverpb::{
    Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
    RangeRequest,
};
use tonic::Code;

use super::{Cluster, initial_cluster, name};
use crate::support::client::{ATTEMPT, Client};
use crate::support::process::{Membership, Program, Server};
use crate::support::requests::get_request;
use crate::support::wait::{PATIENCE, Wait};

impl Cluster {
    /// The linearizable member list.
    pub async fn members(&self, root: &Client) -> Vec<Member> {
        let wait = Wait::until("the members are listed");
        loop {
            match root.call(MemberListRequest { linearizable: true }).await {
                Ok(list) => return list.members,
                Err(status) => wait.again(status).await,
            }
        }
    }

    /// Looks up a member in the member list.
    pub async fn listed(&self, number: usize, root: &Client) -> Option<Member> {
        let url = self.servers[number].advertised_peer_url();
        let mut members = self.members(root).await.into_iter();
        members.find(|member| member.peer_ur_ls.contains(&url))
    }

    pub async fn id(&self, number: usize, root: &Client) -> u64 {
        let listed = self.listed(number, root).await;
        listed.expect("the member is listed").id
    }

    /// Removes a member from the member list. Does not stop its process.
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
        let number = self.servers.len();
        let server = Server::create_in(&self.network, number, self.settings.clone());
        self.servers.push(server);
        number
    }

    /// Adds a learner, starts it, and waits until it serves.
    pub async fn join(&mut self, number: usize, program: Program, through: usize) {
        self.add_learner(number, through).await;
        self.spawn_added(number, program);
        self.wait_until_serving(number).await;
    }

    /// Adds a member that votes at once, starts it, and waits until it serves.
    pub async fn join_as_voter(&mut self, number: usize, through: usize) {
        // Wait for the response. The new voter may be needed for a quorum, and then the member list
        // cannot tell whether an abandoned request has succeeded.
        let root = self.root(through).await.timeout(PATIENCE);
        self.add(number, false, &root).await;
        self.spawn_added(number, self.servers[number].program());
        self.count_as_voter(number);
        self.wait_until_ready(number).await;
    }

    /// Adds a learner to the member list, but does not start it.
    pub async fn add_learner(&self, number: usize, through: usize) {
        self.add(number, true, &self.root(through).await).await;
    }

    /// Starts an added member on an empty directory, without waiting for it.
    pub fn spawn_added(&mut self, number: usize, program: Program) {
        let members = self.voters().into_iter().chain([number]);
        let initial_cluster = initial_cluster(members.map(|it| (name(it), &self.servers[it])));
        let server = &mut self.servers[number];
        if server.data_dir().exists() {
            server.wipe().unwrap();
        }
        server.settings_mut().program = program;
        server.settings_mut().membership = Some(Membership {
            name: name(number),
            advertised_peer_url: server.advertised_peer_url(),
            initial_cluster,
            is_new_cluster: false,
        });
        server.spawn();
    }

    /// Whether a member responds to clients. Unlike [`Cluster::wait_until_ready`], this works for
    /// learners too, because it uses a serializable read.
    pub async fn serves(&self, number: usize) -> bool {
        let read = RangeRequest {
            serializable: true,
            ..get_request("ready")
        };
        let client = self.servers[number].client().timeout(ATTEMPT);
        match client.call(read).await {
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

    pub async fn promote(&mut self, number: usize, through: usize) {
        let root = self.root(through).await;
        let wait = Wait::until("the learner is promoted");
        let id = self.id(number, &root).await;
        while self.listed(number, &root).await.unwrap().is_learner {
            if let Err(status) = root.call(MemberPromoteRequest { id }).await {
                wait.again(status).await;
            }
        }
        self.count_as_voter(number);
    }

    /// Kills all members, and restarts `survivor` with `--force-new-cluster`. Later starts do not
    /// get that flag.
    pub async fn force_new(&mut self, survivor: usize) {
        self.voters = vec![survivor];
        let flag = "--force-new-cluster".to_owned();
        self.servers[survivor].settings_mut().arguments.push(flag);
        self.restart_all().await;
        self.servers[survivor].settings_mut().arguments.pop();
    }

    async fn add(&self, number: usize, is_learner: bool, root: &Client) {
        let wait = Wait::until("the member is added");
        while self.listed(number, root).await.is_none() {
            let request = MemberAddRequest {
                peer_ur_ls: vec![self.servers[number].advertised_peer_url()],
                is_learner,
            };
            match root.call(request).await {
                Ok(_) => return,
                Err(status) => wait.again(status).await,
            }
        }
    }

    fn count_as_voter(&mut self, number: usize) {
        self.voters.push(number);
        self.voters.sort_unstable();
    }
}
