//! Lock and Campaign calls that fail while they wait, because their member has a fault.
//!
//! Half of the clients then call again through another member, with the same lease, and win. Their
//! keys must stay, or a second client would hold the lock too. The other clients give up but keep
//! their lease. Their keys must go, or they would win unknowingly, and block everybody.
//!
//! stele must never lose a winner's key. It may strand a key only if the member dies or is cut off
//! for longer than the request timeout, and only if etcd loses or strands keys then too.

use std::time::Duration;

use futures_util::future::join_all;
use stele::proto::client::etcdserverpb::{PutRequest, StatusRequest};
use stele::proto::client::v3electionpb::CampaignRequest;
use stele::proto::client::v3lockpb::LockRequest;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Status;

use crate::columns::align;
use crate::stage::{BYSTANDER, FOLLOWER, LEADER, SERVERS, Stage, Target, measure_all};
use crate::support::client::Client;
use crate::support::process::Program;
use crate::support::proxy::Mode::Hold;
use crate::support::requests::get_request;
use crate::support::wait::Wait;
use crate::support::web::metric;

/// The leases of the first holder and of the waiter, in every queue.
const HOLDER: i64 = 1;
const WAITER: i64 = 2;

const QUEUES: usize = 16;

const FAILED_PROPOSALS: &str = "etcd_server_proposals_failed_total";

/// Longer than the request timeout, so that every cleanup has ended.
const SETTLING: Duration = Duration::from_secs(8);

#[derive(Debug, Clone, Copy)]
enum Fault {
    Nothing,
    StopFollower,
    StopLeader,
    Kill,
    /// These last for so many seconds.
    Freeze(u64),
    CutOff(u64),
}

const FAULTS: [Fault; 9] = [
    Fault::Nothing,
    Fault::StopFollower,
    Fault::StopLeader,
    Fault::Kill,
    Fault::Freeze(3),
    Fault::Freeze(12),
    Fault::CutOff(2),
    Fault::CutOff(5),
    Fault::CutOff(20),
];

/// The numbers of queues with a wrong result.
#[derive(Debug, Default, PartialEq, Eq)]
struct Outcome {
    lost: usize,
    stranded: usize,
}

#[derive(Clone)]
struct Queue {
    name: String,
    is_election: bool,
    calls_again: bool,
    /// The waiter's call finds a key of its lease, as after an earlier call whose member died.
    has_old_key: bool,
}

#[test]
#[ignore = "slow, and needs real etcd; `make robustness` runs it"]
fn side_by_side() {
    let with_servers = |fault| SERVERS.map(|(_, program)| (fault, program));
    let jobs: Vec<_> = FAULTS.into_iter().flat_map(with_servers).collect();
    let outcomes = measure_all(&jobs, 6, async |&(fault, program)| {
        run(fault, program).await
    });
    let mut lines = vec!["fault|winners' keys lost|keys stranded".to_owned()];
    let mut failed = Vec::new();
    for (fault, pair) in FAULTS.iter().zip(outcomes.chunks(SERVERS.len())) {
        let [Some(etcd), Some(stele)] = pair else {
            panic!("{fault:?}: see the panic above");
        };
        let lost = format!("{} / {}", stele.lost, etcd.lost);
        let stranded = format!("{} / {}", stele.stranded, etcd.stranded);
        lines.push(format!("{fault:?}|{lost}|{stranded}"));
        let may_strand = fault.prevents_cleanup() && *etcd != Outcome::default();
        if stele.lost > 0 || (stele.stranded > 0 && !may_strand) {
            failed.push(fault);
        }
    }
    println!("Of {} keys, stele / etcd.\n{}", QUEUES / 2, align(&lines));
    assert!(failed.is_empty(), "stele fails under {failed:?}");
}

#[test]
#[ignore = "slow; `make robustness-short` runs it"]
fn failed_calls_neither_win_nor_unlock() {
    let faults = [Fault::StopFollower, Fault::CutOff(2)];
    let outcomes = measure_all(&faults, 2, async |fault| run(*fault, Program::Stele).await);
    for (fault, outcome) in faults.iter().zip(outcomes) {
        assert_eq!(outcome, Some(Outcome::default()), "{fault:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make robustness-short` runs it"]
async fn failed_calls_that_raft_never_had_create_no_key() {
    let stage = Stage::start(Program::Stele, Target::Links).await;
    let client = stage.cluster.servers[FOLLOWER].client();
    client.grant(WAITER, 600).await;
    stage.cluster.set_links(FOLLOWER, Hold, Hold);
    let wait = Wait::until("the follower has no leader");
    while client.must(StatusRequest {}).await.leader != 0 {
        wait.again("it has one").await;
    }
    let queue = Queue::new(0);
    let impatient = stage.cluster.servers[FOLLOWER]
        .client()
        .timeout(Duration::from_millis(500));
    queue.contend(&impatient, WAITER).await.unwrap_err();
    // The member must notice the cancellation first.
    sleep(Duration::from_secs(1)).await;
    stage.mend();
    // A command that the member had kept would come before this one.
    let later = PutRequest {
        key: "later".into(),
        ..PutRequest::default()
    };
    client.insist(later).await.unwrap();
    assert!(!queue.has_waiters_key(&client).await);
}

/// Go's `concurrency` package takes over the key of a failed call without writing it. The key may
/// then hold the lock, or wait in an election that does not look at it again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make robustness-short` runs it"]
async fn failed_calls_remove_no_key_after_a_long_cut() {
    let stage = Stage::start(Program::Stele, Target::Links).await;
    let follower = &stage.cluster.servers[FOLLOWER];
    let healthy = stage.cluster.servers[BYSTANDER].client();
    healthy.grant(HOLDER, 600).await;
    healthy.grant(WAITER, 600).await;
    let (lock, election) = (Queue::new(0), Queue::new(1));
    let mut calls = Vec::new();
    for queue in [&lock, &election] {
        queue.contend(&healthy, HOLDER).await.unwrap();
        calls.push(queue.join_as_waiter(follower.client()).await);
    }

    // A removal that raft has already forwarded may arrive at any time, on etcd too.
    stage.cluster.set_links(FOLLOWER, Hold, Hold);
    let wait = Wait::until("the follower has no leader");
    while follower.client().must(StatusRequest {}).await.leader != 0 {
        wait.again("it has one").await;
    }

    let address = follower.address();
    let failed_before = metric(&address, FAILED_PROPOSALS).await.unwrap();
    for call in &calls {
        call.abort();
    }
    let wait = Wait::until("both removals have timed out");
    while metric(&address, FAILED_PROPOSALS).await.unwrap() < failed_before + 2.0 {
        wait.again("one still waits").await;
    }

    healthy.delete(format!("{}/{HOLDER}", lock.name), "").await;
    // Leave time for a wrong repetition. It would be committed before the next put.
    sleep(Duration::from_secs(1)).await;
    stage.mend();
    let later = PutRequest {
        key: "later".into(),
        ..PutRequest::default()
    };
    follower.client().insist(later).await.unwrap();
    assert!(lock.has_waiters_key(&healthy).await);
    assert!(election.has_waiters_key(&healthy).await);
}

async fn run(fault: Fault, program: Program) -> Outcome {
    let mut stage = Stage::start(program, Target::Links).await;
    let victim = match fault {
        Fault::StopLeader => LEADER,
        _ => FOLLOWER,
    };
    let healthy = stage.cluster.servers[BYSTANDER].client();
    healthy.grant(HOLDER, 600).await;
    healthy.grant(WAITER, 600).await;
    let queues: Vec<Queue> = (0..QUEUES).map(Queue::new).collect();
    let mut calls = Vec::new();
    for queue in &queues {
        queue.contend(&healthy, HOLDER).await.unwrap();
        let client = stage.cluster.servers[victim].client();
        calls.push(queue.join_as_waiter(client).await);
    }

    // A call that has found an old key leaves no trace on etcd, so there is nothing to wait for.
    sleep(Duration::from_secs(2)).await;

    let seconds = fault.inject(&mut stage, victim).await;
    let fault_ends = Instant::now() + Duration::from_secs(seconds);
    for call in calls {
        call.abort();
        assert!(!matches!(call.await, Ok(Ok(()))), "a waiter has won early");
    }
    let pass_on = async |queue: &Queue| {
        // Only a member that is cut off is sure to notice the cancellation before the holder leaves.
        if queue.calls_again || matches!(fault, Fault::CutOff(_)) {
            healthy.delete(format!("{}/{HOLDER}", queue.name), "").await;
        }
        if queue.calls_again {
            queue.call_until_won(&healthy).await;
        }
    };
    let end_fault = async {
        sleep_until(fault_ends).await;
        if let Fault::Freeze(_) = fault {
            stage.cluster.servers[victim].resume();
        }
        stage.mend();
    };
    tokio::join!(join_all(queues.iter().map(pass_on)), end_fault);
    sleep(SETTLING).await;

    let mut outcome = Outcome::default();
    for queue in &queues {
        match (queue.calls_again, queue.has_waiters_key(&healthy).await) {
            (true, false) => outcome.lost += 1,
            (false, true) => outcome.stranded += 1,
            _ => {}
        }
    }
    outcome
}

impl Fault {
    fn prevents_cleanup(self) -> bool {
        matches!(self, Fault::Kill | Fault::CutOff(7..))
    }

    /// Returns for how many more seconds the fault must last.
    async fn inject(self, stage: &mut Stage, victim: usize) -> u64 {
        match self {
            Fault::Nothing => {}
            Fault::StopFollower | Fault::StopLeader => stage.cluster.servers[victim].stop().await,
            Fault::Kill => stage.kill(victim),
            Fault::Freeze(_) => stage.cluster.servers[victim].pause(),
            Fault::CutOff(_) => stage.cluster.set_links(victim, Hold, Hold),
        }
        match self {
            Fault::Freeze(seconds) | Fault::CutOff(seconds) => seconds,
            _ => 0,
        }
    }
}

impl Queue {
    fn new(number: usize) -> Queue {
        Queue {
            name: format!("queue-{number}"),
            is_election: number % 2 == 1,
            calls_again: number < QUEUES / 2,
            has_old_key: number % 4 >= 2,
        }
    }

    async fn contend(&self, client: &Client, lease: i64) -> Result<(), Status> {
        let name = self.name.clone().into();
        if self.is_election {
            let value = "value".into();
            let request = CampaignRequest { name, lease, value };
            client.call(request).await.map(drop)
        } else {
            client.call(LockRequest { name, lease }).await.map(drop)
        }
    }

    /// Returns the waiting call.
    async fn join_as_waiter(&self, client: Client) -> JoinHandle<Result<(), Status>> {
        if self.has_old_key {
            let old = PutRequest {
                key: self.waiters_key().into(),
                lease: WAITER,
                ..PutRequest::default()
            };
            client.must(old).await;
        }
        let queue = self.clone();
        let caller = client.clone();
        let call = tokio::spawn(async move { queue.contend(&caller, WAITER).await });
        let wait = Wait::until("the waiter has joined");
        while !self.has_waiters_key(&client).await {
            wait.again(&self.name).await;
        }
        call
    }

    fn waiters_key(&self) -> String {
        format!("{}/{WAITER}", self.name)
    }

    async fn call_until_won(&self, client: &Client) {
        let wait = Wait::until("the waiter has won");
        while let Err(error) = self.contend(client, WAITER).await {
            wait.again(error).await;
        }
    }

    async fn has_waiters_key(&self, client: &Client) -> bool {
        let request = get_request(self.waiters_key());
        client.insist(request).await.unwrap().count > 0
    }
}
