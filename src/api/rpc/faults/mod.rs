//! Fault injection at the API level, for tests of clients (`--stele-faults`).
//! `docs/use/testing.md` is the manual.
//!
//! ```text
//! rule       what a rule says, and whether it is valid
//! place      one fault at one call, for `stele dev --explore` and `--replay`
//! rules      this member's rules, places and chaos; draws the next fault
//! journal    tells `stele dev` the calls and the faults, with `trace` and `key_uses`
//! calls      faults before and after a call, with `rivals`, `late` and `holders`
//! injector   faults of watches, and those that need no call: expire-lease, no-leader
//! mark       `stele mark` and `stele reset`
//! ```
//!
//! A fault is a refusal, a wait or an ordinary command, so the lower layers do not know of faults.
//! Without the option there is no injector, and a call only tests for that.
//!
//! This file is also the Faults service. The table in `src/proto/methods.rs` names each method's
//! function, and `src/api/rpc/api.rs` dispatches the calls.

mod calls;
mod holders;
mod injector;
pub(crate) mod journal;
pub(crate) mod key_uses;
mod late;
mod mark;
pub(crate) mod place;
mod rivals;
mod rule;
mod rules;
mod trace;

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::stream::{BoxStream, StreamExt as _};
use tokio_util::sync::CancellationToken;
use tonic::{Result, Status};

use super::access::{Call, Caller, Right};
use super::services::{KvService, LeaseService};
use super::status;
use crate::limits::tasks;
use crate::proto::faults as proto;
pub(super) use calls::InterceptedCall;
pub(crate) use holders::MAX_LOST_TTL_SECONDS;
use injector::Injector;
pub(crate) use rule::FaultAction;
use rule::FaultRule;
use rules::FaultRules;
pub(crate) use rules::FaultSettings;
pub(crate) use rules::PLANNED_DELAY;

/// The Faults service. The default injects nothing and refuses all its methods.
#[derive(Clone, Default)]
pub(crate) struct Faults(Option<Arc<Injector>>);

impl Faults {
    /// Must be called on the runtime.
    pub(super) fn start(
        settings: FaultSettings,
        kv: Arc<KvService>,
        lease: Arc<LeaseService>,
        shutdown: CancellationToken,
    ) -> Faults {
        tracing::warn!(
            chaos_seed = settings.chaos_seed,
            "fault injection is on; use this server only for tests"
        );
        let rules = FaultRules::new(settings);
        let injector = Arc::new(Injector::new(rules, kv, lease));
        tasks::spawn(shutdown.run_until_cancelled_owned(injector.clone().run()));
        Faults(Some(injector))
    }

    pub(super) fn injector(&self) -> Option<&Injector> {
        self.0.as_deref()
    }

    /// The console gets no faults, so that it uses up no rule that is meant for a test.
    pub(super) fn injector_for(&self, caller: &Caller) -> Option<&Injector> {
        self.injector().filter(|_| !caller.is_console())
    }

    /// Returns `None` if no fault can hit this call. stele's own services get none.
    pub(super) fn intercept(
        &self,
        path: &'static str,
        caller: &Caller,
        request: &dyn Any,
    ) -> Option<Box<InterceptedCall<'_>>> {
        let injector = self.injector_for(caller)?;
        InterceptedCall::of(injector, path, caller, request).map(Box::new)
    }

    /// Injects the faults of one request on a stream. An error must end the stream.
    pub(super) async fn before_request(
        &self,
        path: &'static str,
        caller: &Caller,
        request: &(dyn Any + Sync),
    ) -> Result<()> {
        let Some(mut intercepted) = self.intercept(path, caller, request) else {
            return Ok(());
        };
        let outcome = intercepted.before(request).boxed().await;
        let ending = intercepted.after(outcome.as_ref().map(|response| response as &dyn Any));
        ending.await.and(outcome)
    }

    /// Holds back the renewals of a lease that is to be lost. Those of other leases overtake them.
    pub(super) fn withhold<'a>(
        &'a self,
        ids: BoxStream<'a, Result<i64>>,
    ) -> BoxStream<'a, Result<i64>> {
        /// A Go client asks twice a second until the lease has expired.
        const MAX_WITHHELD: usize = 256;
        let Some(injector) = self.injector() else {
            return ids;
        };
        let pass = move |id: Result<i64>| async move {
            if let Ok(id) = id {
                injector.holders.wait_while_withheld(id).await;
            }
            id
        };
        ids.map(pass).buffer_unordered(MAX_WITHHELD).boxed()
    }

    /// Whether this member pretends to have no leader.
    pub(super) fn has_outage(&self) -> bool {
        self.injector().is_some_and(Injector::has_outage)
    }

    /// Resolves when [`Faults::has_outage`] differs from `had_outage`.
    pub(super) async fn outage_changed(&self, had_outage: bool) {
        match self.injector() {
            Some(injector) if had_outage => injector.outage_ended().await,
            Some(injector) => injector.outage_begun().await,
            None => std::future::pending().await,
        }
    }

    pub(crate) async fn add_rule(&self, call: Call<proto::Rule>) -> Result<proto::RuleStatus> {
        let injector = self.admit(&call.caller).await?;
        let rule = FaultRule::parse(call.message)
            .map_err(|problem| Status::invalid_argument(format!("stele: {problem}")))?;
        let added = injector.rules.lock().add(rule)?;
        // "Now" means before this call returns.
        injector.inject_without_call(Duration::ZERO).await;
        Ok(added)
    }

    pub(crate) async fn list_rules(
        &self,
        call: Call<proto::ListRulesRequest>,
    ) -> Result<proto::ListRulesResponse> {
        let rules = self.admit(&call.caller).await?.rules.lock().list();
        Ok(proto::ListRulesResponse { rules })
    }

    pub(crate) async fn clear_rules(
        &self,
        call: Call<proto::ClearRulesRequest>,
    ) -> Result<proto::ClearRulesResponse> {
        let injector = self.admit(&call.caller).await?;
        injector.rules.lock().clear();
        injector.end_outage();
        injector.holders.resume_renewals();
        Ok(proto::ClearRulesResponse {})
    }

    pub(crate) async fn mark(&self, call: Call<proto::MarkRequest>) -> Result<proto::MarkResponse> {
        self.admit(&call.caller).await?.marker.mark().await
    }

    pub(crate) async fn reset(
        &self,
        call: Call<proto::ResetRequest>,
    ) -> Result<proto::ResetResponse> {
        let injector = self.admit(&call.caller).await?;
        injector.marker.reset(&call.caller).await
    }

    async fn admit(&self, caller: &Caller) -> Result<&Injector> {
        let injector = self.injector().ok_or(status::FAULTS_OFF)?;
        injector.kv.authorizer.require(Right::Root, caller).await?;
        Ok(injector)
    }
}
