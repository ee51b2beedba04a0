//! Three members run with `auto` under a trial's load. In each [`round`], one of them gets a random
//! [`damage`]. The trial's checks then find any lost write, wrong value or gap in a watch.

mod damage;
mod round;

use std::collections::BTreeSet;
use std::time::Duration;

use self::damage::Damage;
use self::round::{Outcome, Repair};
use super::keys;
use super::member::{AUTO, wait_for_voters};
use crate::columns::align;
use crate::plan::{Plan, UNRECORDED};
use crate::stage::median;
use crate::support::process::Program;
use crate::support::requests::put_request;
use crate::support::settings::{is_set, seed, seed_or, setting};
use crate::trial::Trial;

/// Each round hashes the whole history, so a new cluster starts after this many.
const ROUNDS_PER_CLUSTER: usize = 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make repair` runs it"]
async fn every_damage_is_repaired_without_a_command() {
    const SEED: &str = "STELE_REPAIR_SEED";
    let (rounds, first_seed) = match is_set("STELE_REPAIR_SHORT") {
        true => (15, seed_or(SEED, 1)),
        false => (200, seed(SEED)),
    };
    let rounds = setting("STELE_REPAIR_ROUNDS", rounds);
    assert!(rounds > 0, "STELE_REPAIR_ROUNDS must be at least 1");
    let mut outcomes = Vec::new();
    for (seed, done) in (first_seed..).zip((0..rounds).step_by(ROUNDS_PER_CLUSTER)) {
        println!("{SEED}={seed}, after {done} of {rounds} damages");
        let mut trial = start(seed).await;
        for damage in Damage::draw(seed).take(ROUNDS_PER_CLUSTER.min(rounds - done)) {
            outcomes.push(round::play(&mut trial.cluster, &damage).await);
        }
        // The repairs must have reached the disks.
        let ids = wait_for_voters(&mut trial.cluster).await;
        trial.cluster.restart_all().await;
        assert_eq!(wait_for_voters(&mut trial.cluster).await, ids);
        trial.finish().await;
    }
    println!("\n{}", summary(&outcomes));
}

async fn start(seed: u64) -> Trial {
    let plan = Plan {
        programs: vec![Program::Stele],
        arguments: vec![
            AUTO,
            "--stele-scrub-period=500ms",
            "--stele-max-repairs=1000",
        ],
        election_ms: 1_000,
        clients: 4,
        watchers: 3,
        pause: Duration::from_millis(50),
        max_value_bytes: 1_500,
        range_end: UNRECORDED.into(),
        ..Plan::unannounced(seed)
    };
    let cluster = plan
        .start_cluster_with(|_, settings| settings.log_level("info"))
        .await;
    let mut trial = Trial::on(cluster, plan);
    let client = trial.cluster.root(0).await;
    keys::write_both(&client).await;
    if seed.is_multiple_of(2) {
        // These puts name no existing lease. They fill a segment of the log, but not the store.
        let filler = put_request(&"filler".into(), &vec![b'f'; 1 << 20].into(), 1);
        for _ in 0..9 {
            client.insist(filler.clone()).await.unwrap_err();
        }
    }
    // A stop writes tables and blob files.
    for server in &mut trial.cluster.servers {
        keys::check_both(&server.client()).await;
        server.stop().await;
        server.restart().await;
    }
    trial
}

fn summary(outcomes: &[Outcome]) -> String {
    const HEADINGS: &str =
        "file|damages|no repair|store|log|member|sound after: median|maximum|slowest put";
    const ALL: &str = "all";
    let kinds: BTreeSet<&str> = outcomes
        .iter()
        .map(|outcome| outcome.kind.as_str())
        .collect();
    let mut lines = vec![HEADINGS.to_owned()];
    for kind in kinds.into_iter().chain([ALL]) {
        let rows = || {
            outcomes
                .iter()
                .filter(|outcome| kind == ALL || outcome.kind == kind)
        };
        let count = |repair| {
            rows()
                .filter(|row| row.repair == repair)
                .count()
                .to_string()
        };
        let repairs = [Repair::None, Repair::Store, Repair::Log, Repair::Member]
            .map(count)
            .join("|");
        let times = || rows().map(|row| row.seconds);
        let (damages, median, maximum) =
            (rows().count(), median(times()), times().fold(0.0, f64::max));
        let put = rows()
            .map(|row| row.slowest_put.as_secs_f64())
            .fold(0.0, f64::max);
        lines.push(format!(
            "{kind}|{damages}|{repairs}|{median:.1} s|{maximum:.1} s|{put:.2} s"
        ));
    }
    align(&lines)
}
