//! Finds and moves the leader of a [`Cluster`], with or without auth.

use std::collections::BTreeMap;
use std::time::Duration;

use stele::proto::client::etcdserverpb::{
    AuthenticateRequest, MoveLeaderRequest, StatusRequest, StatusResponse,
};
use tokio::time::timeout;
use tonic::Status;

use super::Cluster;
use crate::support::client::{ATTEMPT, ROOT, Rpc};
use crate::support::wait::Wait;

/// A member that takes longer to report its status counts as absent.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// What the voters report.
#[derive(Clone, Debug, Default)]
pub struct Leadership {
    /// The voters' IDs, by number.
    pub ids: BTreeMap<usize, u64>,
    /// The leader's number, if all voters agree on it.
    pub leader: Option<usize>,
}

impl Cluster {
    /// Sends a request to a member once. Logs in as root only if the member demands it, because a
    /// login needs a quorum.
    pub async fn ask<R: Rpc>(&self, number: usize, request: R) -> Result<R::Response, Status> {
        let mut client = self.servers[number].client();
        match client.call(request.clone()).await {
            Err(status) if status.message().ends_with("user name is empty") => {
                let (name, password) = (ROOT.to_owned(), self.root_password.clone());
                let login = client.call(AuthenticateRequest { name, password });
                client.token = Some(login.await?.token);
                client.call(request).await
            }
            answer => answer,
        }
    }

    /// `None` if the member is down or stalled.
    pub async fn status(&self, number: usize) -> Option<StatusResponse> {
        let answer = timeout(STATUS_TIMEOUT, self.ask(number, StatusRequest {}));
        answer.await.ok()?.ok()
    }

    /// Waits for a leader that a majority agrees on, including the leader itself.
    pub async fn leader(&self) -> usize {
        let wait = Wait::until("a majority agrees on a leader");
        loop {
            let mut statuses = Vec::new();
            for number in self.voters() {
                statuses.extend(self.status(number).await.map(|status| (number, status)));
            }
            let newest = statuses.iter().map(|(_, status)| status.raft_term).max();
            for (number, status) in &statuses {
                let followers = statuses.iter().filter(|(_, it)| it.leader == id(status));
                let leads = status.leader == id(status) && Some(status.raft_term) == newest;
                if leads && followers.count() > self.voters.len() / 2 {
                    return *number;
                }
            }
            wait.again(statuses).await;
        }
    }

    /// Asks each voter once.
    pub async fn leadership(&self) -> Result<Leadership, Status> {
        let (mut ids, mut leaders) = (BTreeMap::new(), Vec::new());
        for number in self.voters() {
            let status = self.ask(number, StatusRequest {}).await?;
            ids.insert(number, id(&status));
            leaders.push(status.leader);
        }
        let leads = |number: &usize| leaders.iter().all(|leader| *leader == ids[number]);
        let leader = self.voters().into_iter().find(leads);
        Ok(Leadership { ids, leader })
    }

    /// Makes a voter the leader, and waits until all voters follow it.
    pub async fn lead(&self, number: usize) {
        if let Err(failure) = self.lead_unless(number, |leader| leader == number).await {
            panic!("{failure}");
        }
    }

    /// Makes a voter the leader, unless `is_good` accepts the current leader. Waits until all
    /// voters follow the same one.
    pub async fn lead_unless(
        &self,
        number: usize,
        is_good: impl Fn(usize) -> bool,
    ) -> Result<Leadership, String> {
        let wait = Wait::until("the leadership has moved");
        loop {
            let (seen, mut answer) = (self.leadership().await, None);
            if let Ok(seen) = &seen
                && let Some(leader) = seen.leader
            {
                if is_good(leader) {
                    return Ok(seen.clone());
                }
                let target_id = seen.ids[&number];
                let transfer = self.ask(leader, MoveLeaderRequest { target_id });
                answer = Some(timeout(ATTEMPT, transfer).await);
            }
            wait.try_again((number, seen, answer)).await?;
        }
    }
}

fn id(status: &StatusResponse) -> u64 {
    status.header.map_or(0, |header| header.member_id)
}
