//! Measures the write outage after a leader is killed: from SIGKILL until a new put succeeds.
//!
//! A put that is forwarded to the dead leader times out only seconds later. To measure the cluster
//! rather than that timeout, the client sends puts to the surviving members at short intervals,
//! without waiting for responses. The killed member restarts and catches up before the next kill.

use std::time::{Duration, Instant};

use stele::proto::client::etcdserverpb::{MoveLeaderRequest, PutRequest, StatusRequest};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::measure::{Sample, latencies, record};
use crate::support::client::Client;
use crate::support::wait::{PATIENCE, Wait};
use crate::target::Target;

/// The time between puts, which is also the resolution of the measurement. An election takes about
/// a second with the default timeouts.
const PUT_INTERVAL: Duration = Duration::from_millis(5);

/// Pause between an election and the next kill.
const CALM: Duration = Duration::from_millis(500);

pub async fn run(target: &mut Target, kills: usize) -> Sample {
    let mut latencies = latencies();
    let mut seconds = 0.0;
    for _ in 0..kills {
        let leader = leader(target).await.1;
        let left = target.members().enumerate();
        let left = left.filter(|(number, _)| *number != leader);
        let left: Vec<Client> = left.map(|(_, member)| member.client()).collect();
        for client in &left {
            // Connect before the measurement starts.
            put(client.clone()).await.expect("a put while all is well");
        }
        let killed = Instant::now();
        target.member_mut(leader).kill();
        first_put(&left).await;
        let without_leader = killed.elapsed();
        record(&mut latencies, without_leader);
        seconds += without_leader.as_secs_f64();
        target.member_mut(leader).restart().await;
        target.settle().await;
        sleep(CALM).await;
    }
    let processes = target.processes();
    Sample {
        operations: latencies.len(),
        seconds,
        operations_per_s: latencies.len() as f64 / seconds,
        p50_us: latencies.value_at_quantile(0.5),
        p99_us: latencies.value_at_quantile(0.99),
        p999_us: latencies.value_at_quantile(0.999),
        max_us: latencies.max(),
        rss_bytes: processes.rss_bytes(),
        peak_rss_bytes: processes.peak_rss_bytes(),
        ..Sample::default()
    }
    .with(
        "median_ms",
        latencies.value_at_quantile(0.5) as f64 / 1000.0,
    )
    .with("worst_ms", latencies.max() as f64 / 1000.0)
}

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

/// Sends puts to the surviving members until one put succeeds, and then cancels the rest.
async fn first_put(left: &[Client]) {
    let mut puts = JoinSet::new();
    let mut ticks = interval(PUT_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let began = Instant::now();
    let mut turns = left.iter().cycle();
    loop {
        tokio::select! {
            Some(ended) = puts.join_next() => {
                let outcome: Result<(), tonic::Status> = ended.expect("a put does not panic");
                if outcome.is_ok() {
                    return;
                }
            }
            _ = ticks.tick() => {
                assert!(began.elapsed() < PATIENCE, "no put succeeds any more");
                let client = turns.next().expect("somebody is left");
                puts.spawn(put(client.clone()));
            }
        }
    }
}

async fn put(client: Client) -> Result<(), tonic::Status> {
    let mut kv = client.kv();
    let request = PutRequest {
        key: "election".into(),
        value: "held".into(),
        ..PutRequest::default()
    };
    kv.put(request).await.map(|_| ())
}
