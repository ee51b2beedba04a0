//! Runs one row on one server, and counts what went wrong.
//!
//! A [`Trial`] supplies writers, readers and watchers. Its checks find lost writes, stale reads,
//! gaps in watches and leases that end before their promise.

use std::panic::AssertUnwindSafe;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use tokio_util::sync::CancellationToken;

use super::condition::{self, Condition};
use super::load;
use super::scene::{Disks, LEADER, Scale, Scene, TIMEOUT};
use super::table::Tally;
use crate::plan::{Plan, UNRECORDED};
use crate::record::Outcome;
use crate::support::client::Client;
use crate::support::client::keeper::Keeper;
use crate::support::cluster::Cluster;
use crate::support::process::Program;
use crate::support::wait::Wait;
use crate::trial::Trial;

/// Returns `None` after a panic, so that the other rows still run.
pub async fn run(program: Program, conditions: &[Condition], scale: Scale) -> Option<Tally> {
    println!("{} on {program:?}", condition::name(conditions));
    let started = Instant::now();
    let counted = AssertUnwindSafe(count(program, conditions, scale)).catch_unwind();
    let tally = counted.await.ok()?;
    let (locks, seconds) = (tally.locks, started.elapsed().as_secs());
    println!("  {locks} locks, {} renewals, {seconds} s", tally.renewals);
    Some(tally)
}

/// The highest term that a member reports.
pub async fn term(cluster: &Cluster) -> u64 {
    let wait = Wait::until("a majority reports its term");
    loop {
        let members = cluster.voters().into_iter();
        let statuses = join_all(members.map(|member| cluster.status(member))).await;
        let terms = statuses.iter().flatten().map(|status| status.raft_term);
        let terms: Vec<u64> = terms.collect();
        if terms.len() > statuses.len() / 2 {
            return terms.into_iter().max().expect("there is a term");
        }
        wait.again(terms).await;
    }
}

async fn count(program: Program, conditions: &[Condition], scale: Scale) -> Tally {
    let (plan, mut disks) = (plan(program, scale), Disks::default());
    let cluster = plan.start_cluster_with(|member, mut settings| {
        for condition in conditions {
            settings = condition.prepare(member, settings, &mut disks);
        }
        settings
    });
    let cluster = cluster.await;
    let urls = cluster.urls();
    cluster.lead(LEADER).await;
    let client = Client::new(&urls[LEADER]).timeout(TIMEOUT);
    load::write_stock(&client).await;
    let keeper = Keeper::start(&urls, LEADER, scale.ttl_seconds);
    keeper.grant_many(&client, scale.leases).await.unwrap();
    let first_term = term(&cluster).await;

    let mut healthy = cluster.voters();
    healthy.retain(|member| {
        !conditions
            .iter()
            .any(|it| it.sick_member() == Some(*member))
    });
    let mut trial = Trial::on(cluster, plan);
    let scene = Scene {
        program,
        scale,
        cluster: &trial.cluster,
        disks: &disks,
        healthy: healthy.clone(),
        keeper: &keeper,
        started: Instant::now(),
        stop: CancellationToken::new(),
        tally: Default::default(),
    };
    let impose = async {
        let effects = join_all(conditions.iter().map(|condition| condition.impose(&scene)));
        let (effects, ()) = tokio::join!(effects, tokio::time::sleep(scale.duration));
        scene.stop.cancel();
        effects
    };
    let (effects, ()) = tokio::join!(impose, load::run(&scene));
    let mut tally = scene.tally.into_inner();
    tally.effects = effects;
    measure(&mut tally, &trial, &keeper, &healthy, first_term).await;

    for condition in conditions {
        condition.lift(&mut trial.cluster, &disks).await;
    }
    tally.violations.extend(trial.check().await.err());
    tally
}

/// Adds the counts of the keeper, the trial's clients and the members.
async fn measure(
    tally: &mut Tally,
    trial: &Trial,
    keeper: &Keeper,
    healthy: &[usize],
    first_term: u64,
) {
    // Suspend the trial's clients, and wait for their running calls.
    let _suspended = trial.shared.gate.write().await;
    let kept = keeper.confirm(TIMEOUT).await;
    (tally.lost_leases, tally.renewals) = (kept.lost, kept.renewals);
    tally.failed_calls.extend(kept.breaks);
    tally.elections = term(&trial.cluster).await - first_term;
    for operation in trial.shared.operations.lock().iter() {
        if let Outcome::Unknown(error) = &operation.outcome
            && healthy.contains(&operation.member)
        {
            tally.failed_calls.push(error.clone());
        }
    }
    let members = trial.cluster.voters().into_iter();
    let peaks_kib =
        members.filter_map(|member| trial.cluster.servers[member].process_status("VmHWM"));
    tally.peak_mib = peaks_kib.max().unwrap_or(0) >> 10;
}

fn plan(program: Program, scale: Scale) -> Plan {
    Plan {
        programs: vec![program],
        members: 3,
        election_ms: scale.election_ms,
        clients: 6,
        pause: Duration::from_millis(40),
        timeout: TIMEOUT,
        range_end: UNRECORDED.into(),
        ttl_seconds: scale.ttl_seconds,
        // A leader renews a lease until it has applied the revocation, and an apply may be slow.
        lease_tolerance: 10,
        watchers: 4,
        ..Plan::unannounced(scale.seed)
    }
}
