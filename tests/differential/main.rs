//! Sends the same random requests to real etcd (the *reference*) and to stele (the *subject*), and
//! requires equal responses.
//!
//! A seed determines all requests ([`generate`]). Both servers start empty. Every response, error
//! code and error text is compared ([`compare`]), and watch events are compared at sync points
//! ([`watches`]). After a difference the seed runs again, and the test fails if etcd repeats its
//! response ([`doubt`]). [`mixed`] does not use two servers: it sends the requests to one cluster
//! of etcd and stele members. `make differential` runs these tests.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | STELE_REFERENCE_ETCD | the etcd to compare with; `etcdutl` must be beside it | `etcd` in `PATH` |
//! | STELE_DIFF_REQUESTS | total number of requests | 20,000 |
//! | STELE_DIFF_SEEDS | number of seeds | 5 |
//! | STELE_DIFF_SEED | replay only this seed, with the same number of requests per seed | |
//! | STELE_DIFF_FIRST | the first seed | from the clock |
//! | STELE_DIFF_MEMBERS | members in the subject's cluster; the reference has one | 1 |
//! | STELE_DIFF_GATEWAY | use the JSON gateways of both servers | unset: gRPC |

#![allow(unreachable_pub, reason = "a test program has no public interface")]

mod accounts;
mod call;
mod compare;
mod doubt;
mod gateway;
mod generate;
mod mixed;
mod outcome;
mod report;
mod request;
mod run;
mod side;
#[path = "../support/mod.rs"]
mod support;
mod watches;

use std::time::Instant;

use self::report::Difference;
use self::run::{Plan, run, run_until_certain};
use self::support::process::Program;
use self::support::settings::{is_set, seed, setting};
use tokio::task::JoinSet;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd; `make differential` runs it"]
async fn random_requests_get_the_same_answers() {
    let members = setting("STELE_DIFF_MEMBERS", 1);
    let speaks_json = is_set("STELE_DIFF_GATEWAY");
    run_all(|chosen, seed| async move {
        let plan = Plan {
            seed,
            requests: chosen.requests_per_seed,
            subject: Program::Stele,
            members,
            speaks_json,
            sabotage_after: None,
        };
        Ok(run_until_certain(plan).await?.to_string())
    })
    .await;
}

/// Mixes changes to users, roles and permissions with logins and key requests.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd; `make differential` runs it"]
async fn random_accounts_get_the_same_answers() {
    run_all(|chosen, seed| accounts::run(seed, chosen.requests_per_seed)).await;
}

/// The seeds run one after another, because one cluster keeps a small machine busy.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd; `make differential` runs it"]
async fn members_of_a_mixed_cluster_keep_the_same_state() {
    let chosen = Options::read();
    for seed in chosen.first_seed..chosen.first_seed + chosen.seeds {
        mixed::run(seed, chosen.requests_per_seed).await;
    }
}

/// The settings from the environment.
#[derive(Clone, Copy)]
struct Options {
    first_seed: u64,
    seeds: u64,
    requests_per_seed: u64,
}

impl Options {
    fn read() -> Options {
        let seeds: u64 = setting("STELE_DIFF_SEEDS", 5);
        let is_replay = is_set("STELE_DIFF_SEED");
        Options {
            first_seed: match is_replay {
                true => setting("STELE_DIFF_SEED", 0),
                false => seed("STELE_DIFF_FIRST"),
            },
            seeds: if is_replay { 1 } else { seeds },
            requests_per_seed: setting("STELE_DIFF_REQUESTS", 20_000_u64).div_ceil(seeds),
        }
    }
}

/// The number of seeds that run at a time.
const JOBS: usize = 2;

/// Runs the chosen seeds, a few at a time, and prints each result.
async fn run_all<F>(begin: impl Fn(Options, u64) -> F)
where
    F: Future<Output = Result<String, Box<Difference>>> + Send + 'static,
{
    let chosen = Options::read();
    let started = Instant::now();
    let mut seeds = chosen.first_seed..chosen.first_seed + chosen.seeds;
    let mut failed = Vec::new();
    let mut running = JoinSet::new();
    loop {
        while running.len() < JOBS
            && let Some(seed) = seeds.next()
        {
            println!("seed {seed}: {} requests", chosen.requests_per_seed);
            let run = begin(chosen, seed);
            running.spawn(async move { (seed, run.await) });
        }
        let Some(result) = running.join_next().await else {
            break;
        };
        match result.expect("a run does not panic") {
            (seed, Ok(tally)) => println!("seed {seed}: no difference in {tally}"),
            (seed, Err(difference)) => {
                println!("{difference}");
                failed.push(seed);
            }
        }
    }
    println!(
        "{} seeds in {:.1} s",
        chosen.seeds,
        started.elapsed().as_secs_f64()
    );
    assert!(
        failed.is_empty(),
        "differences in the seeds {failed:?}, see above"
    );
}

/// Tests the harness. It sends a write to just one of two etcd servers, and the comparison must
/// find the difference.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd; `make differential` runs it"]
async fn a_planted_difference_is_found() {
    let plan = Plan {
        seed: 1,
        requests: 400,
        subject: Program::Etcd,
        members: 1,
        speaks_json: false,
        sabotage_after: Some(200),
    };
    let difference = run(plan, None)
        .await
        .err()
        .expect("the planted write is noticed");
    assert!(difference.step > 200, "{difference}");
}
