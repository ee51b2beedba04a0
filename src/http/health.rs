//! The health probes `/health`, `/livez` and `/readyz`.
//!
//! `/health` is etcd's older probe and returns JSON. `/livez` and `/readyz` run named checks,
//! each of which also has its own path. Every check fails while the member is starting; a
//! metrics port is served before the store is open. Paths, texts and status codes follow etcd's
//! `etcdhttp/health.go`.

use axum::Router;
use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse as _, Response};
use axum::routing::any;
use http::{Method, StatusCode, header};
use tracing::{debug, warn};

use super::response::{NOSNIFF, error, method_not_allowed, not_found};
use super::{Alarm, MemberProbe, RouteState};
use crate::metrics;

/// The pairs of a query string, in order, repeated names included.
type QueryPairs = Query<Vec<(String, String)>>;

const STARTING: &str = "the member is starting";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HealthCheck {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

/// A path with its checks.
struct ProbePath {
    name: &'static str,
    checks: &'static [HealthCheck],
}

const LIVEZ: ProbePath = ProbePath {
    name: "livez",
    checks: &[HealthCheck::SerializableRead],
};

const READYZ: ProbePath = ProbePath {
    name: "readyz",
    checks: &[
        HealthCheck::DataCorruption,
        HealthCheck::SerializableRead,
        HealthCheck::LinearizableRead,
        HealthCheck::NonLearner,
    ],
};

impl HealthCheck {
    fn name(self) -> &'static str {
        match self {
            HealthCheck::DataCorruption => "data_corruption",
            HealthCheck::SerializableRead => "serializable_read",
            HealthCheck::LinearizableRead => "linearizable_read",
            HealthCheck::NonLearner => "non_learner",
        }
    }

    async fn run(self, member: Option<&dyn MemberProbe>) -> Result<(), String> {
        let member = member.ok_or(STARTING)?;
        match self {
            HealthCheck::DataCorruption if member.alarms().contains(&Alarm::Corrupt) => {
                Err("alarm activated: CORRUPT".to_owned())
            }
            HealthCheck::NonLearner if member.status().is_learner => {
                Err("not supported for learner".to_owned())
            }
            HealthCheck::DataCorruption | HealthCheck::NonLearner => Ok(()),
            HealthCheck::SerializableRead => member.read_local(),
            HealthCheck::LinearizableRead => member.read_linearizable().await,
        }
    }
}

pub(super) fn routes() -> Router<RouteState> {
    let mut router = Router::new().route("/health", any(health));
    for probe in [&LIVEZ, &READYZ] {
        let respond =
            any(move |state, method, name, query| run_probe(probe, state, method, name, query));
        router = router
            .route(&format!("/{}", probe.name), respond.clone())
            .route(&format!("/{}/{{check}}", probe.name), respond);
    }
    router
}

/// Runs the check named in the path, or else all checks except those named by `exclude=`.
async fn run_probe(
    probe: &'static ProbePath,
    State(state): State<RouteState>,
    method: Method,
    name: Option<Path<String>>,
    Query(query): QueryPairs,
) -> Response {
    let mut checks = probe.checks.to_vec();
    checks.retain(|check| match &name {
        Some(Path(name)) => name == check.name(),
        None => !is_excluded(&query, check.name()),
    });
    if name.is_some() && checks.is_empty() {
        return not_found();
    }
    if method != Method::GET {
        return method_not_allowed();
    }
    let mut lines = String::new();
    let mut is_good = true;
    for check in checks {
        let result = check.run(state.member()).await;
        count(probe.name, check.name(), result.is_ok());
        match result {
            Ok(()) => lines += &format!("[+]{} ok\n", check.name()),
            Err(reason) => {
                is_good = false;
                lines += &format!("[-]{} failed: {reason}\n", check.name());
            }
        }
    }
    if !is_good {
        warn!(
            path = probe.name,
            result = lines.trim_end(),
            "health check failed"
        );
        return error(StatusCode::SERVICE_UNAVAILABLE, &lines);
    }
    if !query.iter().any(|(key, _)| key == "verbose") {
        lines.clear();
    }
    ([(header::X_CONTENT_TYPE_OPTIONS, NOSNIFF)], lines + "ok\n").into_response()
}

fn is_excluded(query: &[(String, String)], name: &str) -> bool {
    let mut pairs = query.iter();
    pairs.any(|(key, value)| key == "exclude" && value == name)
}

fn count(kind: &str, check: &str, is_good: bool) {
    let status = if is_good { "success" } else { "error" };
    metrics::SERVER_HEALTHCHECK
        .with_label_values(&[kind, check])
        .set(i64::from(is_good));
    metrics::SERVER_HEALTHCHECKS_TOTAL
        .with_label_values(&[kind, check, status])
        .inc();
}

/// The older probe: 200 or 503 with a JSON object whose values are strings.
async fn health(
    State(state): State<RouteState>,
    method: Method,
    Query(query): QueryPairs,
) -> Response {
    if method != Method::GET {
        return method_not_allowed();
    }
    match examine(state.member(), &query).await {
        Ok(()) => {
            metrics::SERVER_HEALTH_SUCCESS.inc();
            debug!("healthy");
            health_body(true, "").into_response()
        }
        Err(reason) => {
            metrics::SERVER_HEALTH_FAILURES.inc();
            warn!(reason, "unhealthy");
            error(
                StatusCode::SERVICE_UNAVAILABLE,
                &health_body(false, &reason),
            )
        }
    }
}

fn health_body(is_healthy: bool, reason: &str) -> String {
    let reason = serde_json::Value::from(reason);
    format!(r#"{{"health":"{is_healthy}","reason":{reason}}}"#)
}

/// Checks the alarms, the leader and a read, and returns the first failure.
async fn examine(
    member: Option<&dyn MemberProbe>,
    query: &[(String, String)],
) -> Result<(), String> {
    let member = member.ok_or(STARTING)?;
    for alarm in member.alarms() {
        let name = match alarm {
            Alarm::NoSpace => "NOSPACE",
            Alarm::Corrupt => "CORRUPT",
            Alarm::Unknown => "UNKNOWN",
        };
        // Unknown alarms cannot be excluded.
        if alarm == Alarm::Unknown || !is_excluded(query, name) {
            return Err(format!("ALARM {name}"));
        }
    }
    let is_serializable = query
        .iter()
        .find(|(key, _)| key == "serializable")
        .is_some_and(|(_, value)| value == "true");
    let read = if is_serializable {
        member.read_local()
    } else if member.status().leader == 0 {
        return Err("RAFT NO LEADER".to_owned());
    } else {
        member.read_linearizable().await
    };
    read.map_err(|reason| format!("RANGE ERROR:{reason}"))
}
