//! Measures what etcd's Go client feels when a member fails, on etcd and on stele.
//!
//! [`side_by_side`] gives each [`event`] new clusters, and [`table`] judges the results. [`kills`]
//! kills the leader of one cluster again and again. Both judge times, so they need an idle machine.
//! CI runs only the short form of the kills, which judges none. [`elections`] counts the needless
//! elections that short timeouts cause.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | STELE_FAILOVER_EVENTS | the events, such as `leader-killed,follower-cut-off` | all |
//! | STELE_FAILOVER_RUNS | the runs of each event on each server | 5 |
//! | STELE_FAILOVER_CLUSTERS | how many of these run at once | 6 |
//! | STELE_FAILOVER_KILLS | the kills in each cluster of stele. etcd gets at most 5 | 100, short: 10 |
//! | STELE_FAILOVER_SHORT | kills without etcd, and without a limit on times | off |
//! | STELE_FAILOVER_SECONDS | for how long elections are counted | 600 |
//! | STELE_FAILOVER_CGROUP | the directory of a cpu cgroup; each member of that count gets a child in it | the root cgroup |

mod elections;
mod event;
mod kills;
mod table;

use self::event::EVENTS;
use self::table::Row;
use crate::stage::{SERVERS, choose, measure_all};
use crate::support::process::Settings;
use crate::support::settings::setting;

#[test]
#[ignore = "slow, mounts file systems and needs real etcd: make failover"]
fn side_by_side() {
    let events = choose("STELE_FAILOVER_EVENTS", &EVENTS, |event| event.name);
    let mut jobs = Vec::new();
    for run in 1..=setting("STELE_FAILOVER_RUNS", 5) {
        for row in 0..events.len() {
            jobs.extend((0..SERVERS.len()).map(|server| (run, row, server)));
        }
    }
    let at_once = setting("STELE_FAILOVER_CLUSTERS", 6);
    let reports = measure_all(&jobs, at_once, async |&(run, row, server)| {
        let (name, program) = SERVERS[server];
        println!("{} on {name}, run {run}", events[row].name);
        events[row].measure(program).await
    });
    let mut rows: Vec<Row> = events.into_iter().map(Row::new).collect();
    let mut faults = Vec::new();
    for ((run, row, server), report) in jobs.into_iter().zip(reports) {
        let (event, name) = (rows[row].event.name, SERVERS[server].0);
        match report {
            Some(report) => rows[row].runs[server].push(report),
            None => faults.push(format!("{event} on {name}, run {run}: see the panic above")),
        }
    }
    println!("\n{}", table::render(&rows));
    faults.extend(rows.iter().flat_map(Row::faults));
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

/// A fifth of the default timeouts.
fn with_short_timeouts(settings: Settings) -> Settings {
    settings
        .argument("--election-timeout=200")
        .argument("--heartbeat-interval=20")
}
