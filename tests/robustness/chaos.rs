//! `--stele-chaos` keeps etcd's guarantees, if its rewrites of keys count as writes.
//!
//! Member 0 has no chaos, so that the collector's stream is never cut while another member compacts.

use std::time::Duration;

use stele::proto::client::etcdserverpb::HashKvRequest;

use crate::plan::{Plan, first_seed};
use crate::record::{Operation, Outcome, Request};
use crate::support::history::{History, is_put};
use crate::support::operation::{Change, Intent};
use crate::support::process::Program;
use crate::support::requests::get_request;
use crate::support::wait::Wait;
use crate::trial::Trial;

/// The actions of chaos. A trial runs until each has occurred.
const ACTIONS: [&str; 8] = [
    "conflict",
    "lose-reply",
    "late-write",
    "error",
    "delay",
    "cut-watch",
    "compact",
    "no-leader",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make robustness` runs it"]
async fn histories_under_chaos_are_linearizable() {
    let plan = Plan {
        has_chaos: true,
        programs: vec![Program::Stele],
        ..Plan::new(first_seed())
    };
    let cluster = plan.start_cluster_with(|number, settings| match number {
        0 => settings,
        _ => settings.argument(&format!("--stele-chaos={}", plan.seed ^ number as u64)),
    });
    let mut trial = Trial::on(cluster.await, plan);
    let wait = Wait::until("each action has occurred")
        .every_ms(5000)
        .within(Duration::from_secs(600));
    while let Some(missing) = ACTIONS.iter().find(|action| logged(&trial, action) == 0) {
        wait.again(missing).await;
    }

    // The checks make calls that must succeed, so end the chaos first.
    let shared = trial.shared.clone();
    let suspended = shared.gate.write().await;
    let conflicts = logged(&trial, "conflict");
    for number in 1..3 {
        let server = &mut trial.cluster.servers[number];
        server.stop().await;
        server
            .settings_mut()
            .arguments
            .retain(|argument| !argument.starts_with("--stele-chaos"));
        server.restart().await;
    }
    let client = trial.cluster.servers[0].client();
    client.must(get_request("k")).await;
    let revision = client
        .must(HashKvRequest { revision: 0 })
        .await
        .compact_revision;
    let outcome = Outcome::Unknown("made by chaos".to_owned());
    shared
        .operations
        .lock()
        .push(operation(Request::Compact { revision }, outcome));
    drop(suspended);

    trial
        .check()
        .await
        .unwrap_or_else(|reason| panic!("{reason}"));
    // A conflict is not logged if its caller gives up before it has been applied.
    let operations = shared.operations.lock();
    let rewrites = operations
        .iter()
        .filter(|it| it.client == CHAOS && matches!(it.request, Request::Write(_)));
    assert!(
        rewrites.count() >= conflicts,
        "{conflicts} conflicts were logged"
    );
}

/// The client number of the requests that chaos has made.
const CHAOS: usize = usize::MAX;

/// A request for each revision that only puts a key with its own value and lease. No client does
/// that, because each of their values is unique. Also one for each write before a compaction.
pub fn rewrites(history: &History) -> impl Iterator<Item = Operation> {
    history.revisions().filter_map(|(revision, events)| {
        let [event] = events else { return None };
        if let Some(scratch) = event.kv.as_ref().filter(|it| it.key == "/stele/fault") {
            let change = match is_put(event) {
                true => Change::put(scratch.key.clone(), "", 0),
                false => Change::delete(scratch.key.clone(), ""),
            };
            let request = Request::Write(Intent::Write(vec![change]));
            return Some(operation(request, Outcome::Wrote { revision }));
        }
        let (new, old) = (event.kv.as_ref()?, event.prev_kv.as_ref()?);
        let put = Change::put(new.key.clone(), old.value.clone(), old.lease);
        let request = Request::Write(Intent::Write(vec![put]));
        (is_put(event) && new.value == old.value)
            .then(|| operation(request, Outcome::Wrote { revision }))
    })
}

/// A request that may have run at any time.
fn operation(request: Request, outcome: Outcome) -> Operation {
    Operation {
        client: CHAOS,
        member: 0,
        request,
        outcome,
        invoked: Duration::ZERO,
        returned: Duration::from_secs(86_400),
    }
}

fn logged(trial: &Trial, action: &str) -> usize {
    let logs = trial
        .cluster
        .servers
        .iter()
        .map(|server| std::fs::read_to_string(server.log_path()).unwrap());
    logs.map(|log| log.matches(&format!(r#""action":"{action}""#)).count())
        .sum()
}
