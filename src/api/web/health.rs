//! The health probes `/health`, `/livez` and `/readyz`.
//!
//! `/health` is etcd's older probe and returns JSON. `/livez` and `/readyz` run named checks, each
//! of which also has its own path. Metrics ports open before the store does, and every check fails
//! until the member has started, except `/livez` while it waits for its peers.
//! Paths, texts and status codes follow etcd's `etcdhttp/health.go`.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Query, State};
use axum::response::{IntoResponse as _, Response};
use axum::routing::any;
use http::{StatusCode, header};
use tracing::{debug, warn};

use super::{MemberProbe, RouteState};
use crate::limits::tasks;
use crate::metrics;
use crate::net::response::{GetOrHead, NOSNIFF, error};
use crate::proto::etcdserverpb::AlarmType;
use crate::state::storage::if_cached;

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

/// Each check with its name. `/readyz` runs all of them, and `/livez` only the serializable read.
static CHECKS: [(&str, HealthCheck); 4] = [
    ("data_corruption", HealthCheck::DataCorruption),
    ("serializable_read", HealthCheck::SerializableRead),
    ("linearizable_read", HealthCheck::LinearizableRead),
    ("non_learner", HealthCheck::NonLearner),
];

impl HealthCheck {
    async fn run(self, state: &RouteState) -> Result<(), String> {
        let member = state.member().ok_or(STARTING)?;
        match self {
            HealthCheck::DataCorruption if member.alarms().contains(&AlarmType::Corrupt) => {
                Err("alarm activated: CORRUPT".to_owned())
            }
            HealthCheck::NonLearner if member.status().is_learner => {
                Err("not supported for learner".to_owned())
            }
            HealthCheck::DataCorruption => match state.damage() {
                Some(finding) => Err(format!("this member is damaged: {finding}")),
                None => Ok(()),
            },
            HealthCheck::NonLearner => Ok(()),
            HealthCheck::SerializableRead => read_local(member).await,
            HealthCheck::LinearizableRead => member.read_linearizable().await,
        }
    }
}

async fn read_local(member: &Arc<dyn MemberProbe>) -> Result<(), String> {
    if let Some(outcome) = if_cached(|| member.read_local()) {
        return outcome;
    }

    let member = member.clone();
    let read = tasks::spawn_blocking(move || member.read_local());
    read.await.map_err(|error| error.to_string())?
}

pub(super) fn routes() -> Router<RouteState> {
    let mut router = Router::new().route("/health", any(health));
    for (probe, checks) in [("livez", &CHECKS[1..2]), ("readyz", &CHECKS[..])] {
        let all = move |_: GetOrHead, state, query: QueryPairs| {
            let checks = checks.iter().filter(|(name, _)| !is_excluded(&query, name));
            run_checks(probe, checks.copied().collect(), state, query)
        };
        router = router.route(&format!("/{probe}"), any(all));
        for &check in checks {
            let one =
                move |_: GetOrHead, state, query| run_checks(probe, vec![check], state, query);
            router = router.route(&format!("/{probe}/{}", check.0), any(one));
        }
    }
    router
}

async fn run_checks(
    path: &'static str,
    checks: Vec<(&'static str, HealthCheck)>,
    State(state): State<RouteState>,
    Query(query): QueryPairs,
) -> Response {
    let (mut lines, mut is_good) = (String::new(), true);
    for (name, check) in checks {
        let is_waiting = state.member().is_none() && state.waiting.is_cancelled();
        let result = match path {
            "livez" if is_waiting => Ok(()),
            _ => check.run(&state).await,
        };
        count(path, name, result.is_ok());
        is_good &= result.is_ok();
        lines += &match result {
            Ok(()) => format!("[+]{name} ok\n"),
            Err(reason) => format!("[-]{name} failed: {reason}\n"),
        };
    }
    if !is_good {
        warn!(path, result = lines.trim_end(), "health check failed");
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

/// Answers `/health` with status 200 or 503, and a JSON object whose values are strings.
async fn health(_: GetOrHead, state: State<RouteState>, query: QueryPairs) -> Response {
    match examine(state.member(), &query).await {
        Ok(()) => {
            metrics::SERVER_HEALTH_SUCCESS.inc();
            debug!("healthy");
            r#"{"health":"true","reason":""}"#.into_response()
        }
        Err(reason) => {
            metrics::SERVER_HEALTH_FAILURES.inc();
            warn!(reason, "unhealthy");
            let body = serde_json::json!({ "health": "false", "reason": reason });
            error(StatusCode::SERVICE_UNAVAILABLE, &body.to_string())
        }
    }
}

/// Checks for alarms, checks for a leader and tries a read. Returns the first failure.
async fn examine(
    member: Option<&Arc<dyn MemberProbe>>,
    query: &[(String, String)],
) -> Result<(), String> {
    let member = member.ok_or(STARTING)?;
    for alarm in member.alarms() {
        let name = match alarm {
            AlarmType::None => "UNKNOWN",
            known => known.as_str_name(),
        };
        // The query's `exclude` parameter does not apply to unknown alarms.
        if alarm == AlarmType::None || !is_excluded(query, name) {
            return Err(format!("ALARM {name}"));
        }
    }
    let serializable = query.iter().find(|(key, _)| key == "serializable");
    let read = if serializable.is_some_and(|(_, value)| value == "true") {
        read_local(member).await
    } else if member.status().leader == 0 {
        return Err("RAFT NO LEADER".to_owned());
    } else {
        member.read_linearizable().await
    };
    read.map_err(|reason| format!("RANGE ERROR:{reason}"))
}
