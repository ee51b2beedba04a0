//! Tests etcd's two corruption checks, on members with an edited row.

use stele::proto::client::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};

use crate::differing::{log_of, stopped_cluster, with_raised_revisions};
use crate::support::rows::falsify_value;
use crate::support::wait::Wait;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_periodic_check_blames_a_leader_whose_revision_is_wrong() {
    let mut cluster = with_raised_revisions([0, 1, 1]).await;
    cluster.restart_all().await;
    let client = cluster.servers[1].client();
    let expected = AlarmMember {
        member_id: cluster.id(0, &client).await,
        alarm: AlarmType::Corrupt.into(),
    };

    // No other member checks, so the alarm comes from the wrong member as the leader.
    let arguments = &mut cluster.servers[0].settings_mut().arguments;
    arguments.push("--corrupt-check-time=200ms".to_owned());
    cluster.restart(0, None).await;

    let wait = Wait::until("an alarm is raised");
    let alarms = loop {
        cluster.lead(0).await;
        let alarms = client.must(AlarmRequest::default()).await.alarms;
        if !alarms.is_empty() {
            break alarms;
        }
        wait.again(cluster.servers[0].log_tail()).await;
    };
    assert_eq!(alarms, [expected]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_initial_check_stops_a_member_that_differs_and_waits_for_its_own_connection() {
    let mut cluster = stopped_cluster(2).await;
    falsify_value(&cluster.servers[0], "key", "right", "wrong");
    cluster.restart_all().await;
    let [member, peer] = &mut cluster.servers[..] else {
        unreachable!("two were started");
    };
    let gate = "--feature-gates=InitialCorruptCheck=true".to_owned();
    member.settings_mut().arguments.push(gate);

    member.kill();
    member.spawn();
    let refusal = member.wait_until_ready().await.unwrap_err();
    assert!(refusal.contains("found data inconsistency"), "{refusal}");

    // Now only the peer can dial. Its connection is enough for raft, but not to ask it for a hash.
    peer.kill();
    peer.change_peer_port();
    peer.spawn();
    member.restart().await;
    let wait = Wait::until("the check has waited in vain");
    while !log_of(member).contains("check cannot reach all members") {
        wait.again(member.log_tail()).await;
    }
}
