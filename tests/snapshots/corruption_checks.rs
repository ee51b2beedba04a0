//! Tests etcd's two corruption checks, on members that were restored from different snapshots.

use stele::proto::client::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};

use crate::differing::{log_of, restore_each};
use crate::support::process::{Program, Settings};
use crate::support::wait::Wait;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_periodic_check_blames_a_leader_whose_revision_is_wrong() {
    let (short, long): (&[&str], &[&str]) = (&["a"], &["a", "a"]);
    let mut cluster = restore_each(&[short, long, long], Settings::new(Program::Stele)).await;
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
    let settings = Settings::new(Program::Stele);
    let mut cluster = restore_each(&[&["wrong"], &["right"]], settings).await;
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
