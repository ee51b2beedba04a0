//! Chooses the leader of a cluster before its scenarios run.

use stele::proto::client::etcdserverpb::{MoveLeaderRequest, StatusRequest};

use crate::support::wait::Wait;
use crate::target::Target;

/// Makes the first member the leader. This keeps runs comparable, because the same clients are then
/// connected to the leader each time.
pub async fn lead_with_first(target: &Target) {
    let wait = Wait::until("the first member leads");
    loop {
        let (ids, leader) = leader(target).await;
        if leader == 0 {
            return;
        }
        let leader = target.members().nth(leader).expect("one of the members");
        let transfer = MoveLeaderRequest { target_id: ids[0] };
        let moved = leader.client().maintenance().move_leader(transfer).await;
        // The transfer can fail in a cluster that has just started.
        if let Err(status) = moved {
            wait.again(status).await;
        }
    }
}

/// Waits until all members agree on a leader. Returns their ids and the leader's position.
async fn leader(target: &Target) -> (Vec<u64>, usize) {
    let wait = Wait::until("all members agree on a leader");
    loop {
        let (mut ids, mut leaders) = (Vec::new(), Vec::new());
        for member in target.members() {
            let status = member.client().maintenance().status(StatusRequest {}).await;
            let status = status.expect("a member that runs has a status");
            let status = status.into_inner();
            ids.push(status.header.map_or(0, |header| header.member_id));
            leaders.push(status.leader);
        }
        let is_agreed = leaders.iter().all(|leader| *leader == leaders[0]);
        let leader = ids.iter().position(|id| *id == leaders[0]);
        if let Some(leader) = leader.filter(|_| is_agreed) {
            return (ids, leader);
        }
        wait.again(leaders).await;
    }
}
