//! Measures the repair of a large store beside the join of a new member. Each time runs from the
//! start of the process until it serves the last key. This needs an idle machine.

use std::time::{Duration, Instant};

use super::files::{self, CURRENT};
use super::keys::Keys;
use super::member::{self, REPAIRED_STORE, defaults};
use crate::stage::median;
use crate::support::client::ATTEMPT;
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server};
use crate::support::requests::get_request;
use crate::support::settings::setting;
use crate::support::wait::{PATIENCE, Wait};

/// As many as the default limit on repairs allows.
const RUNS: usize = 3;

/// For a smaller store, timers decide both times, so they are only printed.
const MIN_JUDGED_MEGABYTES: usize = 1_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make repair` runs it"]
async fn a_repair_takes_at_most_twice_as_long_as_a_join() {
    let megabytes: usize = setting("STELE_REPAIR_MEGABYTES", 2_000);
    assert!(megabytes > 0, "STELE_REPAIR_MEGABYTES must be at least 1");
    let keys = Keys {
        count: megabytes * 100,
        value_bytes: 10_000,
    };
    let quota = format!("--quota-backend-bytes={}", (2 * megabytes + 1_000) << 20);
    let mut cluster = Cluster::start(&[Program::Stele; 3], defaults().argument(&quota)).await;
    keys.write(&cluster.root(0).await.timeout(PATIENCE)).await;
    let newcomer = cluster.reserve();
    let (mut joins, mut repairs) = (Vec::new(), Vec::new());
    for _ in 0..RUNS {
        cluster.lead(0).await;
        cluster.add_learner(newcomer, 0).await;
        cluster.spawn_added(newcomer, Program::Stele);
        joins.push(seconds_until_served(&mut cluster.servers[newcomer], keys).await);
        cluster.servers[newcomer].kill();
        cluster.remove(newcomer, 0).await;

        let server = &mut cluster.servers[1];
        server.stop().await;
        files::remove(server, CURRENT);
        let log = member::spawn(server);
        repairs.push(seconds_until_served(server, keys).await);
        log.wait_for(server, REPAIRED_STORE).await;
    }
    println!("{megabytes} MB: joins {joins:.2?} s, repairs {repairs:.2?} s");
    let ratio = median(repairs) / median(joins);
    println!("the median repair takes {ratio:.2} times as long as the median join");
    match megabytes >= MIN_JUDGED_MEGABYTES {
        true => assert!(ratio <= 2.0),
        false => println!("NOT JUDGED below {MIN_JUDGED_MEGABYTES} MB"),
    }
}

async fn seconds_until_served(server: &mut Server, keys: Keys) -> f64 {
    let (begun, last) = (Instant::now(), keys.count - 1);
    let mut get = get_request(keys.key(last));
    // A learner serves no linearizable read.
    get.serializable = true;
    let wait = Wait::until("the member has the last key").within(Duration::from_secs(1_800));
    loop {
        assert!(server.is_running(), "the member exited");
        match server.client().timeout(ATTEMPT).call(get.clone()).await {
            Ok(response) if response.count == 1 => {
                assert!(response.kvs[0].value == keys.value(last));
                return begun.elapsed().as_secs_f64();
            }
            seen => wait.again(seen).await,
        }
    }
}
