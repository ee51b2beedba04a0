//! Measures how long it takes to replace a member that has lost its data. The member is removed,
//! added again and started without data. The time runs from that start until the member has
//! received a snapshot and serves clients.

use std::time::Instant;

use stele::proto::client::etcdserverpb::{MemberAddRequest, MemberRemoveRequest, StatusRequest};

use crate::measure::Sample;
use crate::support::wait::Wait;
use crate::target::Target;
use crate::usage::Processes;

pub async fn run(target: &mut Target) -> Sample {
    let mut cluster = target.server.client().cluster();
    let lost = target.others.last_mut().expect("a cluster has others");
    let status = lost.client().maintenance().status(StatusRequest {}).await;
    let header = status.expect("a member has a status").into_inner().header;
    lost.kill();
    lost.wipe().expect("the data can be removed");
    let id = header.map_or(0, |header| header.member_id);
    let removed = cluster.member_remove(MemberRemoveRequest { id }).await;
    removed.expect("a member that is gone can be removed");
    let add = MemberAddRequest {
        peer_ur_ls: vec![lost.peer_url()],
        is_learner: false,
    };
    // The cluster refuses to add a member until the existing members have been connected for five
    // seconds. etcd derives the id from the current second, so it may also choose the removed id.
    let wait = Wait::until("the member is added").every_ms(200);
    while let Err(status) = cluster.member_add(add.clone()).await {
        let is_early = status.message().contains("unhealthy cluster");
        let is_removed_id = status.message().contains("member not found");
        assert!(is_early || is_removed_id, "cannot add the member: {status}");
        wait.again(status).await;
    }
    if let Some(membership) = &mut lost.settings_mut().membership {
        membership.is_new_cluster = false;
    }

    let began = Instant::now();
    lost.restart().await;
    // Measure only the new member's process.
    let process = Processes::new(lost.process_id().into_iter());
    Sample::of_start(process, began)
}
