//! Options, from their raw texts to one validated [`Config`].
//!
//! `flags` is the table of all options, `source` collects their values
//! from the command line, the environment or a file, `value` reads single
//! values, and this file checks them against each other and gives each part
//! of the node its own small settings. No module below the node sees a `Config`.
//!
//! Two promises: an option is never dropped in silence (it works, or it is
//! named in [`Config::notices`], or the start is refused), and nothing here
//! changes the disk.

mod auth;
mod bitnami;
mod cluster;
mod command;
mod discovery;
mod effect;
mod features;
mod flags;
mod help;
mod ids;
mod initial;
mod listening;
mod logs;
mod source;
mod tls;
mod traces;
mod value;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use thiserror::Error;

use crate::http::{AllowLists, Url, listener};
use crate::logging;
use crate::traces::TraceSettings;
pub use auth::{Auth, AuthToken, Password};
pub use cluster::Cluster;
pub use command::command;
pub use discovery::{Discovery, DnsDiscovery, ServiceDiscovery};
pub use effect::{WithoutEffect, without_effect};
pub use features::{Feature, Stage};
use flags::Key;
pub use help::{help, usage};
pub use initial::{Bootstrap, Initial, Joining, Known, Start};
pub use listening::Listen;
use source::{Values, value_of};
pub use tls::{PeerTls, SelfMades};
pub use value::parse_duration;

/// Requests above this size are legal but unwise (etcd's limit for a remark).
const REMARKABLE_REQUEST_BYTES: u64 = 10 << 20;

/// The quota when none is given (MNT-12).
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;

/// A call that takes longer is slow, when nothing else is said.
const DEFAULT_SLOW_REQUEST: Duration = Duration::from_millis(300);

/// The interval of progress notifications when none is given, and the
/// shortest one.
const DEFAULT_PROGRESS_INTERVAL: Duration = Duration::from_secs(10 * 60);
const MIN_PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// The validated options of one server.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    pub name: String,
    pub data_dir: PathBuf,
    /// Whether an import keeps etcd's files.
    pub keeps_etcd_files: bool,
    /// Where the log is, if not in the data directory.
    pub wal_dir: Option<PathBuf>,
    pub initial: Initial,
    /// The snapshot that a member of a new cluster begins with.
    pub initial_snapshot: Option<PathBuf>,
    pub listen: Listen,
    /// The URLs that the member list shows to clients.
    pub advertise_client_urls: Vec<Url>,
    /// Settings of connections to all listeners.
    pub connections: listener::PortSettings,
    /// TLS of all `https` and `unixs` listeners. There if there is one.
    pub tls: Option<crate::http::tls::ServerTls>,
    /// TLS between members.
    pub peer_tls: PeerTls,
    /// Those of the certificates above that are to be made if they are missing.
    pub self_made: SelfMades,
    /// Where connections to other members come from; none: the system chooses.
    pub peer_local_address: Option<IpAddr>,
    /// Access rules of the plain HTTP paths.
    pub access: AllowLists,
    /// How users prove who they are.
    pub auth: Auth,
    /// Whether `/v3/` is to be served.
    pub has_gateway: bool,
    pub heartbeat: Duration,
    pub election_timeout: Duration,
    pub cluster: Cluster,
    /// Whether the log goes unsynced. Acknowledged writes may then be lost.
    pub unsafe_no_fsync: bool,
    pub max_request_bytes: usize,
    pub max_txn_ops: usize,
    /// Size of the store above which writes are refused; none: no limit.
    pub quota_bytes: Option<u64>,
    /// Memory for blocks of the store that are read.
    pub cache_bytes: usize,
    /// Memory for answers until their clients have them.
    pub max_inflight_bytes: usize,
    /// From this length on values are stored apart.
    pub large_value_bytes: usize,
    pub auto_compaction: Option<AutoCompaction>,
    pub watch_progress_interval: Duration,
    /// Applying a command for longer than this is logged.
    pub slow_apply: Duration,
    /// So is a call that takes longer than this, with its steps.
    pub slow_request: Duration,
    /// Whether histograms of gRPC calls are measured.
    pub has_extensive_metrics: bool,
    pub features: Vec<Feature>,
    pub log: logging::Settings,
    /// Where calls are logged; none: nowhere.
    pub audit: Option<logging::AuditSettings>,
    /// Where traces go; none: nowhere.
    pub traces: Option<TraceSettings>,
    /// The options that were given, as on a command line, without secrets.
    pub given: String,
    /// Warnings about the options, to be logged as
    /// warnings once logging is set up.
    pub notices: Vec<String>,
}

/// When history is dropped without being asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AutoCompaction {
    /// History older than this.
    Periodic(Duration),
    /// Revisions further back than this.
    Revision(i64),
}

/// The action that a command line asks for.
#[derive(Debug, Clone, PartialEq)]
pub enum Request {
    Serve(Box<Config>),
    Help,
    Version,
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ConfigError {
    #[error("unknown flag: --{0}{hint}", hint = did_you_mean(.0))]
    UnknownFlag(String),
    #[error("not a flag: {0}")]
    BadSyntax(String),
    #[error("flag needs a value: --{0}")]
    NoArgument(&'static str),
    #[error("invalid value {text:?} for flag -{flag}: {reason}")]
    BadArgument {
        flag: &'static str,
        text: String,
        reason: String,
    },
    #[error("{0:?} is not a valid flag")]
    Leftover(String),
    #[error("invalid value {text:?} for environment variable {name}: {reason}")]
    BadVariable {
        name: String,
        text: String,
        reason: String,
    },
    #[error(
        "environment variable {name} conflicts with flag --{flag}; unset the one or leave out the other"
    )]
    ShadowedVariable { name: String, flag: &'static str },
    #[error("configuration file {}: {reason}", path.display())]
    BadFile { path: PathBuf, reason: String },
    #[error("{0}")]
    Invalid(String),
}

impl ConfigError {
    /// Whether the command line itself could not be read. The process then
    /// shows its usage and exits with 2; any other error is logged, and the
    /// exit code is 1.
    pub fn is_usage(&self) -> bool {
        matches!(
            self,
            ConfigError::UnknownFlag(_)
                | ConfigError::BadSyntax(_)
                | ConfigError::NoArgument(_)
                | ConfigError::BadArgument { .. }
        )
    }
}

fn did_you_mean(name: &str) -> String {
    let hint = flags::most_similar(name).map(|flag| format!("; did you mean --{}?", flag.name));
    hint.unwrap_or_default()
}

fn invalid<T>(text: impl Into<String>) -> Result<T, ConfigError> {
    Err(ConfigError::Invalid(text.into()))
}

/// Reads the options of a process: its arguments without the program's name,
/// and its environment.
pub fn read(
    args: impl IntoIterator<Item = String>,
    variables: impl IntoIterator<Item = (String, String)>,
) -> Result<Request, ConfigError> {
    let mut values = Values::from_args(args)?;
    if values.get(flags::HELP) {
        return Ok(Request::Help);
    }
    if values.get(flags::VERSION) {
        return Ok(Request::Version);
    }
    let mut variables: Vec<(String, String)> = variables.into_iter().collect();
    let mut notices = Vec::new();
    let is_given = |name: &str| flags::find(name).is_some_and(|flag| values.is_named(flag));
    let beyond = bitnami::translate(&mut variables, is_given, &mut notices)?;
    match config_file(&values, &variables) {
        Some(path) => {
            let ignored = ignored_beside_file(&values, &variables);
            if !ignored.is_empty() {
                notices.push(format!(
                    "options come from {} alone; other flags and environment variables are ignored: {}",
                    path.display(),
                    ignored.join(", ")
                ));
            }
            values = Values::from_file(&path)?;
        }
        None => values.add_variables(variables, &mut notices)?,
    }
    let mut config = Config::check(values, notices)?;
    config.auth.root_password = beyond.root_password;
    config.initial_snapshot = beyond.initial_snapshot;
    Ok(Request::Serve(Box::new(config)))
}

const CONFIG_FILE_VARIABLE: &str = "ETCD_CONFIG_FILE";

/// The names of the flags and variables that a configuration file overrides.
fn ignored_beside_file(values: &Values, variables: &[(String, String)]) -> Vec<String> {
    let given = flags::FLAGS
        .iter()
        .filter(|flag| values.is_named(flag) && flag.name != flags::CONFIG_FILE.flag.name)
        .map(|flag| format!("--{}", flag.name));
    let variables = variables
        .iter()
        .map(|(name, _)| name.clone())
        .filter(|name| name.starts_with(flags::VARIABLE_PREFIX) && name != CONFIG_FILE_VARIABLE);
    given.chain(variables).collect()
}

/// The configuration file; a flag comes before the variable.
fn config_file(values: &Values, variables: &[(String, String)]) -> Option<PathBuf> {
    let given = Some(values.get(flags::CONFIG_FILE)).filter(|path| !path.is_empty());
    let variable = || value_of(variables, CONFIG_FILE_VARIABLE).map(str::to_owned);
    given.or_else(variable).map(PathBuf::from)
}

impl Config {
    fn check(mut values: Values, mut notices: Vec<String>) -> Result<Config, ConfigError> {
        let given = values.to_line();
        let old_gates = values.take_old_names(&mut notices);
        effect::check(&values, &mut notices)?;
        let values = &values;

        let listen = listening::listen(values)?;
        let name = values.get(flags::NAME);
        let data_dir = path(values, flags::DATA_DIR).unwrap_or_else(|| default_data_dir(&name));
        let self_made = tls::self_made(values, &listen, &data_dir, &mut notices)?;
        let tls = tls::settings(values, &listen, &self_made, &mut notices)?;
        let peer_tls = tls::peer_settings(values, &listen, &self_made, &mut notices)?;
        let (heartbeat, election_timeout) = cluster::raft_times(values)?;
        let features = feature_gates(values, old_gates, &mut notices)?;
        let initial = Initial::from_values(values)?;
        Ok(Config {
            data_dir,
            keeps_etcd_files: values.get(flags::STELE_KEEP_ETCD_FILES),
            wal_dir: path(values, flags::WAL_DIR),
            peer_local_address: initial::local_address(&features, &initial, &mut notices),
            initial,
            initial_snapshot: None,
            advertise_client_urls: listening::advertise_client_urls(values)?,
            connections: listening::connections(values),
            tls,
            peer_tls,
            self_made,
            access: listening::access(values)?,
            auth: auth::auth(values, &mut notices)?,
            has_gateway: values.get(flags::ENABLE_GRPC_GATEWAY),
            heartbeat,
            election_timeout,
            unsafe_no_fsync: values.get(flags::UNSAFE_NO_FSYNC),
            max_request_bytes: max_request_bytes(values, &mut notices)?,
            max_txn_ops: size(values, flags::MAX_TXN_OPS)?,
            quota_bytes: match values.get(flags::QUOTA_BACKEND_BYTES) {
                0 => Some(DEFAULT_QUOTA_BYTES),
                bytes => u64::try_from(bytes).ok(),
            },
            cache_bytes: size(values, flags::STELE_CACHE_BYTES)?,
            max_inflight_bytes: size(values, flags::STELE_MAX_INFLIGHT_BYTES)?,
            large_value_bytes: size(values, flags::STELE_LARGE_VALUE_BYTES)?,
            auto_compaction: auto_compaction(values)?,
            watch_progress_interval: watch_progress_interval(values, &mut notices),
            slow_apply: values.get(flags::WARNING_APPLY_DURATION),
            slow_request: match values.get(flags::WARNING_UNARY_REQUEST_DURATION) {
                Duration::ZERO => DEFAULT_SLOW_REQUEST,
                duration => duration,
            },
            has_extensive_metrics: values.get(flags::METRICS) == "extensive",
            cluster: cluster::cluster(values, &features)?,
            features,
            traces: traces::settings(values)?,
            log: logs::logs(values, &mut notices)?,
            audit: logs::audit(values, &mut notices)?,
            listen,
            name,
            given,
            notices,
        })
    }
}

/// A text that must be one of `choices`.
fn one_of(
    values: &Values,
    key: Key<String>,
    choices: &'static [&'static str],
) -> Result<&'static str, ConfigError> {
    let (text, name) = (values.get(key), key.flag.name);
    match choices.iter().find(|choice| **choice == text) {
        Some(choice) => Ok(choice),
        None => invalid(format!(
            "--{name} is {text:?}, must be one of: {}",
            choices.join(", ")
        )),
    }
}

/// A path; none if empty.
fn path(values: &Values, key: Key<String>) -> Option<PathBuf> {
    Some(values.get(key))
        .filter(|path| !path.is_empty())
        .map(PathBuf::from)
}

/// A number that counts something in memory.
fn size(values: &Values, key: Key<u64>) -> Result<usize, ConfigError> {
    match usize::try_from(values.get(key)) {
        Ok(size) => Ok(size),
        Err(_) => invalid(format!(
            "--{} is larger than this machine can address",
            key.flag.name
        )),
    }
}

fn max_request_bytes(values: &Values, notices: &mut Vec<String>) -> Result<usize, ConfigError> {
    let bytes = values.get(flags::MAX_REQUEST_BYTES);
    if bytes > REMARKABLE_REQUEST_BYTES {
        notices.push(format!(
            "--max-request-bytes is {bytes}; requests above {REMARKABLE_REQUEST_BYTES} bytes make other requests wait"
        ));
    }
    size(values, flags::MAX_REQUEST_BYTES)
}

fn watch_progress_interval(values: &Values, notices: &mut Vec<String>) -> Duration {
    let interval = values.get(flags::WATCH_PROGRESS_NOTIFY_INTERVAL);
    if interval.is_zero() {
        return DEFAULT_PROGRESS_INTERVAL;
    }
    if interval < MIN_PROGRESS_INTERVAL {
        notices.push(format!(
            "--watch-progress-notify-interval is raised from {interval:?} to {MIN_PROGRESS_INTERVAL:?}"
        ));
    }
    interval.max(MIN_PROGRESS_INTERVAL)
}

/// A bare number counts hours or revisions, by the mode.
fn auto_compaction(values: &Values) -> Result<Option<AutoCompaction>, ConfigError> {
    let mode = one_of(
        values,
        flags::AUTO_COMPACTION_MODE,
        &["periodic", "revision"],
    )?;
    let text = values.get(flags::AUTO_COMPACTION_RETENTION);
    let bad = |reason: String| {
        ConfigError::Invalid(format!(
            "--auto-compaction-retention in mode {mode}: {reason}"
        ))
    };
    let number = text.parse::<u32>().ok();
    match (mode, number) {
        (_, Some(0)) => Ok(None),
        ("revision", Some(count)) => Ok(Some(AutoCompaction::Revision(count.into()))),
        ("revision", None) => match text.parse::<i64>() {
            Ok(count) if count > 0 => Ok(Some(AutoCompaction::Revision(count))),
            _ => Err(bad(format!("{text:?} is not a number of revisions"))),
        },
        (_, Some(hours)) => {
            let period = Duration::from_secs(u64::from(hours) * 3600);
            Ok(Some(AutoCompaction::Periodic(period)))
        }
        (_, None) => {
            let period = parse_duration(&text).map_err(bad)?;
            Ok(Some(AutoCompaction::Periodic(period)).filter(|_| !period.is_zero()))
        }
    }
}

fn feature_gates(
    values: &Values,
    mut switches: Vec<(String, bool)>,
    notices: &mut Vec<String>,
) -> Result<Vec<Feature>, ConfigError> {
    let bad = |reason: String| ConfigError::Invalid(format!("--feature-gates: {reason}"));
    switches.extend(features::parse(&values.get(flags::FEATURE_GATES)).map_err(bad)?);
    let features = features::resolve(&switches).map_err(bad)?;
    let moved = features::moved(&features);
    if !moved.is_empty() {
        notices.push(format!(
            "feature gates accepted without effect: {}",
            moved.join(", ")
        ));
    }
    Ok(features)
}

#[cfg(test)]
mod tests;

/// etcd's default, unless the default of earlier releases has data.
fn default_data_dir(name: &str) -> PathBuf {
    let earlier = PathBuf::from(format!("{name}.stele"));
    match may_have_data(&earlier) {
        true => earlier,
        false => format!("{name}.etcd").into(),
    }
}

/// Also true for another user's directory, which cannot be read.
fn may_have_data(dir: &Path) -> bool {
    let has = |name| dir.join(name).try_exists().unwrap_or(true);
    dir.is_dir() && (has("member") || has("FORMAT"))
}
