//! Runs one trial: starts a cluster, clients and watchers, injects faults, and checks the records.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rand::Rng;
use rand::rngs::StdRng;
use stele::proto::client::etcdserverpb::HashKvRequest;
use tokio::task::JoinSet;

use crate::check::dump::Dump;
use crate::check::watches::Allowances;
use crate::check::{collected, leases, linear, watches};
use crate::fault::{self, Fault};
use crate::plan::{Plan, Shared};
use crate::record::{Operation, Outcome, Request, Watch};
use crate::support::cluster::Cluster;
use crate::support::cluster::agreement;
use crate::support::settings::random;
use crate::support::wait::{PATIENCE, Wait};
use crate::watcher::{COLLECTOR, Watcher};
use crate::{chaos, load};

/// The longest write outage after a loss of the leader.
#[derive(Clone, Copy, Debug)]
pub struct Recovery {
    pub fault: Fault,
    pub election_timeouts: f64,
}

pub struct Trial {
    pub cluster: Cluster,
    pub random: StdRng,
    pub shared: Arc<Shared>,
    load: JoinSet<()>,
    watchers: JoinSet<Vec<Watch>>,
    /// Each dump, with the number of the member that it came from.
    dumps: Vec<(usize, Dump)>,
    /// Each fault that took out the leader, with the time from its injection until its repair.
    losses: Vec<(Fault, RangeInclusive<Duration>)>,
}

impl Trial {
    pub async fn start(plan: Plan) -> Trial {
        Trial::on(plan.start_cluster().await, plan)
    }

    /// Starts the clients and watchers. The cluster must be empty.
    pub fn on(cluster: Cluster, plan: Plan) -> Trial {
        let shared = Arc::new(Shared {
            plan,
            urls: cluster.urls(),
            start: Instant::now(),
            operations: Default::default(),
            gate: Default::default(),
            collected: 1.into(),
            last: Default::default(),
        });
        let watcher = |number| Watcher::new(number, shared.clone()).run();
        Trial {
            cluster,
            random: random(shared.plan.seed),
            watchers: (0..=shared.plan.watchers).map(watcher).collect(),
            load: load::start(&shared),
            dumps: Vec::new(),
            losses: Vec::new(),
            shared,
        }
    }

    /// Lets the clients run undisturbed for a while, then injects `fault`.
    pub async fn inject(&mut self, fault: Fault) {
        let pause = Duration::from_millis(self.random.random_range(300..1_000));
        tokio::time::sleep(pause).await;
        let victim = fault::victim(fault, &self.cluster, &mut self.random).await;
        println!("  {fault:?} of member {victim}");
        let begun = self.shared.start.elapsed();
        let timeout = self.shared.plan.election_timeout();
        fault::inject(fault, victim, &mut self.cluster, timeout, &mut self.random).await;
        if fault.is_loss_of_leader() {
            self.losses
                .push((fault, begun..=self.shared.start.elapsed()));
        }
    }

    /// Adds a watcher that is pinned to `member` and starts at a future revision. That revision is
    /// `ahead` revisions after the latest one in the reference history, which the watcher
    /// `COLLECTOR` collects.
    pub fn watch_ahead(&mut self, member: usize, ahead: i64) {
        let mut watcher = Watcher::new(self.watchers.len(), self.shared.clone());
        let newest = self.shared.collected.load(Ordering::Relaxed);
        (watcher.home, watcher.next) = (Some(member), newest + ahead);
        self.watchers.spawn(watcher.run());
    }

    /// Records a member's contents for all revisions greater than `after`, and returns its current
    /// revision. The load must be suspended.
    pub async fn dump(&mut self, member: usize, after: i64) -> Result<i64, String> {
        let after = after.max(highest_compaction(&self.shared.operations.lock()));
        let dump = Dump::read(&self.cluster.servers[member].client(), after).await?;
        let revision = dump.revision;
        self.dumps.push((member, dump));
        Ok(revision)
    }

    /// Ends the trial, and panics if a check fails.
    pub async fn finish(mut self) -> Vec<Recovery> {
        if let Err(reason) = self.check().await {
            panic!("{reason}\n{:?}", self.shared.plan);
        }
        let operations = self.shared.operations.lock();
        let timeout = self.shared.plan.election_timeout();
        let recovery = |(fault, time)| Recovery {
            fault,
            election_timeouts: longest_gap(&operations, time).div_duration_f64(timeout),
        };
        self.losses.into_iter().map(recovery).collect()
    }

    /// Stops the load, lets the watchers catch up, and runs all checks.
    pub async fn check(&mut self) -> Result<(), String> {
        let shared = self.shared.clone();
        let _suspended = shared.gate.write().await;
        assert!(self.load.try_join_next().is_none(), "a client panicked");
        self.load.shutdown().await;
        self.cluster.assert_running();
        let mut revision = 0;
        for member in self.cluster.voters() {
            revision = revision.max(self.dump(member, 1).await?);
        }
        compare_members(&self.cluster, revision).await?;
        shared.last.send_replace(Some(revision));
        let watchers = std::mem::take(&mut self.watchers).join_all();
        let Ok(watches) = tokio::time::timeout(PATIENCE, watchers).await else {
            return Err(format!("a watcher does not reach revision {revision}"));
        };
        let watches = watches.concat();
        let history =
            collected::history(watches.iter().filter(|watch| watch.watcher == COLLECTOR))?;

        if shared.plan.has_chaos {
            shared.operations.lock().extend(chaos::rewrites(&history));
        }
        if shared.plan.is_mixed() {
            let compared = agreement::compare(&self.cluster.urls()).await;
            compared.map_err(|difference| format!("{difference:#}"))?;
        }

        let (operations, has_etcd) = (shared.operations.lock(), shared.plan.has_etcd());
        for (member, dump) in &self.dumps {
            dump.check(&history, has_etcd)
                .map_err(|reason| format!("member {member} at {}: {reason}", dump.revision))?;
        }
        let found = linear::check(&history, &operations, &watches::sightings(&watches))?;
        let tolerance = shared.plan.lease_tolerance * shared.plan.election_timeout();
        let leases = leases::check(&operations, &found, tolerance)?;
        let allowances = Allowances {
            compacted: highest_compaction(&operations),
            bare_responses: if has_etcd { 3 } else { 0 },
            may_header_be_ahead: has_etcd,
        };
        let compared = watches::check(&history, &watches, allowances)?;
        let (requests, settled) = (operations.len(), found.settled);
        println!("  {requests} requests, of which {settled} took effect without a response");
        println!("  {revision} revisions, {leases} leases, {compared:?}");
        Ok(())
    }
}

/// The longest interval in which no write was acknowledged. `time` is the period to search.
fn longest_gap(operations: &[Operation], time: RangeInclusive<Duration>) -> Duration {
    let mut served: Vec<Duration> = operations
        .iter()
        .filter(|operation| matches!(operation.outcome, Outcome::Wrote { .. }))
        .map(|operation| operation.returned)
        .filter(|returned| time.contains(returned))
        .chain([*time.start(), *time.end()])
        .collect();
    served.sort_unstable();
    let gaps = served.windows(2).map(|pair| pair[1] - pair[0]);
    gaps.max().unwrap_or_default()
}

/// The highest revision in any compaction request.
fn highest_compaction(operations: &[Operation]) -> i64 {
    let revisions = operations
        .iter()
        .filter_map(|operation| match operation.request {
            Request::Compact { revision } => Some(revision),
            _ => None,
        });
    revisions.max().unwrap_or(0)
}

/// Checks that all members report the same member list. Their hashes must match too, once they have
/// the same compacted revision.
async fn compare_members(cluster: &Cluster, revision: i64) -> Result<(), String> {
    let present = &cluster.voters();
    let wait = Wait::until("all members have compacted").every_ms(100);
    loop {
        let mut hashes = Vec::new();
        for number in present {
            let request = HashKvRequest { revision };
            let client = cluster.servers[*number].client();
            // Do a linearizable read first, because HashKV does not wait for committed entries to
            // be applied.
            client.count("k", 0).await;
            let reply = client.call(request).await;
            let reply = reply.map_err(|status| format!("hash: {status:?}"))?;
            hashes.push((reply.compact_revision, reply.hash_revision, reply.hash));
        }
        let compacted: BTreeSet<i64> = hashes.iter().map(|(compacted, ..)| *compacted).collect();
        if compacted.len() == 1 {
            if hashes.iter().any(|hash| *hash != hashes[0]) {
                return Err(format!(
                    "different (compact revision, revision, HashKV): {hashes:?}"
                ));
            }
            break;
        }
        wait.try_again(hashes).await?;
    }
    let mut lists = Vec::new();
    for number in present {
        lists.push(cluster.members(&cluster.servers[*number].client()).await);
    }
    if lists.iter().any(|list| *list != lists[0]) || lists[0].len() != present.len() {
        return Err(format!("different member lists: {lists:?}"));
    }
    Ok(())
}
