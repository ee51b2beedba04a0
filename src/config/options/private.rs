//! The options that are not part of the Rust API. Every new option goes here.
//!
//! Programs may build a `Config` with a struct literal, so it cannot get another field. These
//! options are therefore stored in `Initial`, which has no literal, and read with `Config::private`.

use std::time::Duration;

use super::turns;
use crate::api::rpc::faults::FaultPlan;
use crate::config::sources::precedence::FlagValues;
use crate::config::{ConfigError, flags, invalid};
use crate::net::Http2Server;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PrivateOptions {
    /// `--initial-cluster-state auto`.
    pub(crate) is_auto: bool,
    /// Zero turns the scrub off.
    pub(crate) scrub_period: Duration,
    pub(crate) max_repairs: u64,
    pub(crate) restores_archive: bool,
    /// Empty without `--stele-archive-adopt-line`.
    pub(crate) adopted_line: String,
    pub(crate) applies_before_sync: bool,
    pub(crate) has_eager_progress: bool,
    pub(crate) reports_health: bool,
    pub(crate) redirects_when_behind: bool,
    /// Empty without `--stele-take-turns`.
    pub(crate) turn_prefixes: Vec<String>,
    pub(crate) http2_server: Http2Server,
    pub(crate) fault_plan: FaultPlan,
}

impl PrivateOptions {
    pub(super) fn from_values(values: &FlagValues) -> Result<PrivateOptions, ConfigError> {
        let places = Result::from_iter(
            values
                .get(flags::STELE_FAULT_PLAN)
                .iter()
                .map(|it| it.parse()),
        );
        Ok(PrivateOptions {
            is_auto: values.get(flags::INITIAL_CLUSTER_STATE) == "auto",
            scrub_period: values.get(flags::STELE_SCRUB_PERIOD),
            max_repairs: values.get(flags::STELE_MAX_REPAIRS),
            restores_archive: values.get(flags::STELE_ARCHIVE_RESTORE),
            adopted_line: values.get(flags::STELE_ARCHIVE_ADOPT_LINE),
            applies_before_sync: values.get(flags::STELE_APPLY_BEFORE_SYNC),
            has_eager_progress: values.get(flags::STELE_EAGER_PROGRESS),
            reports_health: values.get(flags::STELE_REPORT_HEALTH),
            redirects_when_behind: values.get(flags::STELE_REDIRECT_WHEN_BEHIND),
            turn_prefixes: turns::prefixes(values)?,
            http2_server: http2_server(values)?,
            fault_plan: FaultPlan {
                chaos_prefix: values.get(flags::STELE_CHAOS_PREFIX).into(),
                places: places
                    .or_else(|problem| invalid(format!("--stele-fault-plan: {problem}")))?,
                has_journal: values.get(flags::STELE_FAULT_JOURNAL),
            },
        })
    }
}

fn http2_server(values: &FlagValues) -> Result<Http2Server, ConfigError> {
    match values.get(flags::STELE_HTTP2_SERVER).as_str() {
        "own" => Ok(Http2Server::Own),
        "tonic" => Ok(Http2Server::Tonic),
        other => invalid(format!(
            "--stele-http2-server is {other:?}, but must be own or tonic"
        )),
    }
}
