//! gRPC's health service. *`Watch`, which clients follow, reports `NOT_SERVING` while the member
//! redirects clients, is a learner, or is stopping.* Individual services have no status.
//!
//! Probes use `Check`, and would restart a member that is only cut off. So `Check` and `List` report
//! `SERVING`, as in etcd, unless the member runs with `--stele-report-health`. They then also report a
//! member that is only behind. `Watch` does not, because a gRPC client follows it even if it knows no
//! other member, and would then lose calls that this member answers.
//!
//! The table in `src/proto/methods.rs` names each method's function, and `src/api/rpc/api.rs`
//! dispatches the calls.

use tokio_util::sync::CancellationToken;
use tonic::{Result, Status};

use crate::api::rpc::access::Call;
use crate::api::rpc::faults::Faults;
use crate::api::rpc::grpc::{Pipe, Streaming};
use crate::api::rpc::status;
use crate::cluster::consensus::Consensus;
use crate::proto::health::health_check_response::ServingStatus;
use crate::proto::health::{
    HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse,
};

/// The empty service name refers to the whole server.
const SERVER: &str = "";

#[derive(Clone)]
pub(crate) struct HealthService {
    /// `--stele-report-health`.
    pub(crate) reports_health: bool,
    pub(crate) consensus: Consensus,
    pub(crate) faults: Faults,
    /// Cancelled before `shutdown`, or with it.
    pub(crate) stopping: CancellationToken,
    pub(crate) shutdown: CancellationToken,
}

/// The reasons for clients to use another member.
#[derive(Clone, Copy)]
struct Obstacles {
    redirects_clients: bool,
    /// A damaged member redirects clients too, but only while another voter is sound.
    prefers_others: bool,
    /// The fault `no-leader`.
    has_outage: bool,
    is_learner: bool,
    is_stopping: bool,
}

impl HealthService {
    pub(crate) async fn check(
        &self,
        call: Call<HealthCheckRequest>,
    ) -> Result<HealthCheckResponse> {
        match call.message.service.as_str() {
            SERVER => Ok(self.health_of(SERVER)),
            _ => Err(Status::not_found("unknown service")),
        }
    }

    pub(crate) async fn list(&self, _: Call<HealthListRequest>) -> Result<HealthListResponse> {
        let statuses = [(SERVER.to_owned(), self.health_of(SERVER))].into();
        Ok(HealthListResponse { statuses })
    }

    pub(crate) async fn watch(&self, call: Call<HealthCheckRequest>) -> Result<Streaming> {
        let health = self.clone();
        let service = call.message.service;
        Ok(Streaming::new(|pipe| async move {
            if service == SERVER {
                health.send_changes(&pipe).await?;
            } else {
                pipe.send(&health.health_of(&service)).await?;
            }
            health.shutdown.cancelled().await;
            Err(status::STOPPED.into())
        }))
    }

    /// Whether a learner answers the method with this path. It refuses a method that would report
    /// `SERVING`, as in etcd.
    pub(crate) fn answers_on_learner(&self, path: &str) -> bool {
        let method = path.strip_prefix("/grpc.health.v1.Health/");
        method.is_some_and(|method| method == "Watch" || self.reports_health)
    }

    /// Sends the status, and then each change, until the member is stopping.
    async fn send_changes(&self, pipe: &Pipe) -> Result<()> {
        let mut sent = None;
        loop {
            let obstacles = self.obstacles();
            let status = obstacles.status();
            if sent != Some(status) {
                pipe.send(&response(status)).await?;
                sent = Some(status);
            }

            if obstacles.is_stopping {
                return Ok(());
            }
            self.wait_for_change(obstacles).await;
        }
    }

    async fn wait_for_change(&self, from: Obstacles) {
        let redirection_changed = self
            .consensus
            .wait_for_serving_state(|state| state.redirects_clients != from.redirects_clients);
        tokio::select! {
            () = redirection_changed => {}
            () = self.consensus.preference_changed(from.prefers_others) => {}
            () = self.faults.outage_changed(from.has_outage) => {}
            () = self.consensus.learner_changed(from.is_learner) => {}
            () = self.stopping.cancelled() => {}
        }
    }

    fn health_of(&self, service: &str) -> HealthCheckResponse {
        let is_behind = self.consensus.serving_state().is_behind;
        response(match service {
            SERVER if self.reports_health && is_behind => ServingStatus::NotServing,
            SERVER if self.reports_health => self.obstacles().status(),
            SERVER => ServingStatus::Serving,
            _ => ServingStatus::ServiceUnknown,
        })
    }

    fn obstacles(&self) -> Obstacles {
        Obstacles {
            redirects_clients: self.consensus.serving_state().redirects_clients,
            prefers_others: self.consensus.prefers_others(),
            has_outage: self.faults.has_outage(),
            is_learner: self.consensus.status().is_learner,
            is_stopping: self.stopping.is_cancelled(),
        }
    }
}

impl Obstacles {
    fn status(self) -> ServingStatus {
        let sends_clients_away = self.redirects_clients || self.prefers_others || self.has_outage;
        if sends_clients_away || self.is_learner || self.is_stopping {
            ServingStatus::NotServing
        } else {
            ServingStatus::Serving
        }
    }
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse {
        status: status.into(),
    }
}
