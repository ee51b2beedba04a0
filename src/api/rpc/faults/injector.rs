//! The state of fault injection, and the faults that are not part of one call: broken watches,
//! compactions, ended leases and times without a leader.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Result;

use super::holders::LeaseHolders;
use super::journal::{CallEnd, JournalLine};
use super::late::LateWrites;
use super::mark::Marker;
use super::place::EVENT;
use super::rule::FaultAction;
use super::rules::{Fault, FaultRules, Opportunity};
use super::trace;
use crate::api::rpc::access::Caller;
use crate::api::rpc::responses::run_blocking;
use crate::api::rpc::services::{KvService, LeaseService};
use crate::api::rpc::status::{self, log_storage_error};
use crate::cluster::consensus::ProposeError;
use crate::proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseRevokeRequest, PutRequest,
};
use crate::proto::mvccpb::{Event, KeyValue};
use crate::state::lease::table;
use crate::state::machine::CommandError;
use crate::state::machine::command::Origin;

/// How often the rules that need no call get an opportunity. It is also the shortest time with a
/// leader between two outages, so that clients can make progress.
const TICK: Duration = Duration::from_secs(1);

/// Put and deleted if a compaction needs a revision after the event that a watcher has missed.
const SCRATCH_KEY: Bytes = Bytes::from_static(b"/stele/fault");

pub(crate) struct Injector {
    pub(super) rules: Mutex<FaultRules>,
    pub(super) marker: Marker,
    pub(super) kv: Arc<KvService>,
    pub(super) lease: Arc<LeaseService>,
    pub(super) holders: LeaseHolders,
    pub(super) late: LateWrites,
    /// When the last *outage* ends: a time in which this member pretends to have no leader.
    outage_end: watch::Sender<Option<Instant>>,
}

/// A fault that ends a watch stream before an event.
struct WatchCut {
    action: FaultAction,
    /// The revision of the event that the watcher does not get.
    missed_revision: i64,
}

impl Injector {
    pub(super) fn new(rules: FaultRules, kv: Arc<KvService>, lease: Arc<LeaseService>) -> Injector {
        Injector {
            rules: Mutex::new(rules),
            holders: LeaseHolders::new(lease.clone()),
            late: LateWrites::default(),
            marker: Marker::new(kv.clone(), lease.clone()),
            kv,
            lease,
            outage_end: watch::Sender::new(None),
        }
    }

    pub(super) async fn run(self: Arc<Self>) {
        loop {
            tokio::time::sleep(TICK).await;
            self.inject_without_call(TICK).await;
        }
    }

    /// A new outage begins only if the last one has been over for `pause`.
    pub(super) async fn inject_without_call(&self, pause: Duration) {
        self.try_outage(pause);
        if let Err(status) = self.expire_leases().await {
            tracing::warn!(
                error = status.message(),
                "failed to end a lease for a fault rule"
            );
        }
    }

    /// Called before a watch stream sends these encoded events. An error ends the stream instead.
    pub(crate) async fn before_events(&self, caller: &Caller, events: &[Bytes]) -> Result<()> {
        let changes = events
            .iter()
            .filter_map(|event| Event::decode(event.clone()).ok()?.kv);
        let changes: Vec<KeyValue> = changes.filter(|kv| kv.key != SCRATCH_KEY).collect();
        if let Some(cut) = self.draw_cut(caller, &changes) {
            if cut.action == FaultAction::Compact {
                self.compact_beyond(cut.missed_revision).await;
            }
            return Err(status::STOPPED.into());
        }

        for change in &changes {
            self.trace(caller, &trace::event(change));
        }
        Ok(())
    }

    pub(super) fn trace(&self, caller: &Caller, text: &str) {
        let line = JournalLine::Trace(format!("{} {text}", caller.address()));
        self.rules.lock().journal.write(&line);
    }

    /// Draws a fault that keeps these events from their watcher. A place names one event, while a
    /// rule has one opportunity for the whole response.
    fn draw_cut(&self, caller: &Caller, changes: &[KeyValue]) -> Option<WatchCut> {
        const CUTS: [FaultAction; 2] = [FaultAction::Compact, FaultAction::CutWatch];
        let first_with_prefix =
            |prefix: &[u8]| changes.iter().find(|kv| kv.key.starts_with(prefix));
        let mut rules = self.rules.lock();
        for (position, change) in changes.iter().enumerate() {
            let at = rules.arrive(EVENT, change.key.clone(), caller.address());
            let end = CallEnd {
                fits: CUTS.into(),
                ..CallEnd::default()
            };
            rules.journal.write(&JournalLine::End { id: at.id, end });
            let drawn = CUTS.into_iter().find_map(|action| match position {
                0 => rules.draw(action, &at, |fault| {
                    first_with_prefix(&fault.rule.prefix).is_some()
                }),
                _ => rules.planned(action, &at),
            });
            if let Some(drawn) = drawn {
                let missed = match position {
                    0 => first_with_prefix(&drawn.fault.rule.prefix).unwrap_or(change),
                    _ => change,
                };
                rules.report(&drawn, "Watch", &missed.key);
                return Some(WatchCut {
                    action: drawn.fault.rule.action,
                    missed_revision: missed.mod_revision,
                });
            }
        }
        None
    }

    pub(super) async fn compact_beyond(&self, revision: i64) {
        if let Err(error) = self.compact(revision).await {
            tracing::warn!(%error, "failed to compact for a fault rule");
        }
    }

    /// Compacts at the newest revision. A watch can still start at the compacted revision, so that
    /// must be after the missed one.
    async fn compact(&self, missed_revision: i64) -> Result<(), ProposeError> {
        let consensus = &self.kv.consensus;
        let store = &self.kv.reader.store;
        if store.revision() <= missed_revision {
            let put = PutRequest {
                key: SCRATCH_KEY,
                ..PutRequest::default()
            };
            consensus.propose(Origin::Member, put).await?;
            let delete = DeleteRangeRequest {
                key: SCRATCH_KEY,
                ..DeleteRangeRequest::default()
            };
            consensus.propose(Origin::Member, delete).await?;
        }
        let compaction = CompactionRequest {
            revision: store.revision(),
            physical: false,
        };
        match consensus.propose(Origin::Member, compaction).await {
            Ok(_) | Err(ProposeError::Rejected(CommandError::Compacted)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn expire_leases(&self) -> Result<()> {
        let prefixes = self.rules.lock().prefixes(FaultAction::ExpireLease);
        for prefix in prefixes {
            for (id, key) in self.leases_with_prefix(prefix.clone()).await? {
                let drawn = self.rules.lock().draw(
                    FaultAction::ExpireLease,
                    &Opportunity::default(),
                    |fault| fault.rule.prefix == prefix,
                );
                let Some(drawn) = drawn else { continue };

                let revoke = LeaseRevokeRequest { id };
                match self.kv.consensus.propose(Origin::Member, revoke).await {
                    Ok(_) => self.rules.lock().report(&drawn, "", &key),
                    Err(error) => {
                        self.rules.lock().give_back(&drawn);
                        if !matches!(error, ProposeError::Rejected(CommandError::LeaseNotFound)) {
                            return Err(error.into());
                        }
                    }
                }
            }
        }
        Ok(())
    }

    /// The leases that have a key with this prefix, each with one such key. The empty prefix also
    /// selects the leases without keys.
    async fn leases_with_prefix(&self, prefix: Bytes) -> Result<BTreeMap<i64, Vec<u8>>> {
        let lease = self.lease.clone();
        run_blocking(move || {
            let mut leases = BTreeMap::new();
            if prefix.is_empty() {
                leases.extend(lease.lessor.list().into_iter().map(|id| (id, Vec::new())));
            }
            let scanned = table::scan_attached(&lease.engine, None, |id, key| {
                if key.starts_with(&prefix) {
                    leases.insert(id, key.to_vec());
                }
                ControlFlow::Continue(())
            });
            scanned.map(|()| leases).map_err(log_storage_error)
        })
        .await
    }

    fn try_outage(&self, pause: Duration) {
        let now = Instant::now();
        let is_due = self
            .outage_end
            .borrow()
            .is_none_or(|end| now >= end + pause);
        let applies = |fault: &Fault| is_due && !fault.is_automatic;

        let mut rules = self.rules.lock();
        let tick = Opportunity::default();
        if let Some(drawn) = rules.draw(FaultAction::NoLeader, &tick, applies) {
            rules.report(&drawn, "", b"");
            self.begin_outage(drawn.fault.rule.duration);
        }
    }

    pub(super) fn begin_outage(&self, duration: Duration) {
        self.outage_end
            .send_modify(|end| *end = Some(Instant::now() + duration).max(*end));
        self.kv.consensus.step_aside();
    }

    pub(super) fn end_outage(&self) {
        self.outage_end.send_replace(None);
    }

    pub(super) fn has_outage(&self) -> bool {
        is_future(&self.outage_end.borrow())
    }

    pub(super) async fn outage_ended(&self) {
        let mut changes = self.outage_end.subscribe();
        loop {
            let outage_end = *changes.borrow_and_update();
            let Some(end) = outage_end.filter(|end| *end > Instant::now()) else {
                return;
            };
            tokio::select! {
                () = tokio::time::sleep_until(end) => {}
                _ = changes.changed() => {}
            }
        }
    }

    pub(super) async fn outage_begun(&self) {
        let mut changes = self.outage_end.subscribe();
        changes
            .wait_for(is_future)
            .await
            .expect("the injector has the sender");
    }
}

fn is_future(time: &Option<Instant>) -> bool {
    time.is_some_and(|time| time > Instant::now())
}
