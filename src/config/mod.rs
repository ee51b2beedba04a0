//! Parses and validates the server's options into one [`Config`].
//!
//! `flags` is the table of all options. `sources` collects their values from the command line, the
//! environment or a file, and `value` parses each one. `options` validates them, one subject per
//! file. `node` derives each component's settings from the `Config`, so the components never see
//! it.
//!
//! An option is never ignored silently: it works, causes a warning in [`Config::notices`], or
//! fails the start. This module does not write to the disk.

mod command;
mod effect;
mod features;
mod flags;
mod help;
mod ids;
mod image;
mod options;
mod sources;
#[cfg(test)]
pub(crate) mod tests;
mod value;

use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use thiserror::Error;

use crate::api::traces::TraceSettings;
use crate::api::web::ConsoleMode;
use crate::cluster::space::{CompactWhenFull, DiskReserve};
use crate::logging;
use crate::net::{AllowLists, Http2Server, Url, listener};
pub(crate) use command::command;
pub use effect::without_effect;
pub(crate) use features::Feature;
use flags::Key;
pub(crate) use flags::secret_flags;
pub(crate) use help::{USAGE, help};
pub(crate) use options::archive::ArchiveOptions;
pub(crate) use options::archive::SEVERAL_FOUNDERS;
pub(crate) use options::auth::{Auth, AuthToken, Password};
pub(crate) use options::cluster::Cluster;
pub(crate) use options::discovery::{Discovery, DnsDiscovery, ServiceDiscovery};
pub(crate) use options::initial::{Bootstrap, FirstStart, Initial, Joining};
pub(crate) use options::listening::Listen;
pub(crate) use options::memory::MemoryShares;
pub(crate) use options::testing::Testing;
pub(crate) use options::tls::{AutoTls, PeerTls};
use sources::precedence::{FlagValues, Variables, value_of};
pub(crate) use sources::yaml::check_depth;
pub(crate) use value::parse_duration;
pub(crate) use value::{parse_bool, parse_size};

/// As in etcd, a larger `--max-request-bytes` causes a warning.
const MAX_RECOMMENDED_REQUEST_BYTES: u64 = 10 << 20;

/// The quota when none is given (MNT-12).
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;

/// Used when `--warning-unary-request-duration` is 0.
const DEFAULT_SLOW_REQUEST: Duration = Duration::from_millis(300);

/// The default and the minimum of `--watch-progress-notify-interval`.
const DEFAULT_PROGRESS_INTERVAL: Duration = Duration::from_secs(10 * 60);
const MIN_PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// The validated options of one server.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    pub name: String,
    pub data_dir: PathBuf,
    /// The default directories that have data. Empty if an option names the data directory.
    default_dirs_with_data: Vec<PathBuf>,
    /// Whether an import keeps etcd's files.
    pub keeps_etcd_files: bool,
    /// The raft log's directory, if it is outside the data directory.
    pub wal_dir: Option<PathBuf>,
    pub initial: Initial,
    /// The snapshot that a member of a new cluster begins with.
    pub initial_snapshot: Option<PathBuf>,
    pub listen: Listen,
    /// The URLs that the member list shows to clients.
    pub advertise_client_urls: Vec<Url>,
    /// Connection settings that apply to all listeners.
    pub connections: listener::PortSettings,
    /// TLS for the client and metrics listeners. `None` if none of them uses TLS.
    pub tls: Option<crate::net::tls::ServerTls>,
    pub peer_tls: PeerTls,
    /// The certificates to generate if their files are missing.
    pub self_made: AutoTls,
    /// The source address of connections to peers. `None` lets the system choose.
    pub peer_local_address: Option<IpAddr>,
    /// Access rules of the plain HTTP paths.
    pub access: AllowLists,
    pub auth: Auth,
    /// Whether to serve the JSON gateway at `/v3/`.
    pub has_gateway: bool,
    /// `None`: `/console/` is not served.
    pub console: Option<ConsoleMode>,
    pub heartbeat: Duration,
    pub election_timeout: Duration,
    pub cluster: Cluster,
    /// Whether to skip syncing the raft log. Acknowledged writes may then be lost.
    pub unsafe_no_fsync: bool,
    pub max_request_bytes: usize,
    pub max_txn_ops: usize,
    /// Writes are refused if the store is larger than this. `None` means no limit.
    pub quota_bytes: Option<u64>,
    pub disk_reserve: DiskReserve,
    pub compact_when_full: CompactWhenFull,
    pub memory: MemoryShares,
    /// Values of at least this size are stored separately from their keys.
    pub large_value_bytes: usize,
    pub auto_compaction: Option<AutoCompaction>,
    pub watch_progress_interval: Duration,
    /// A command is logged if applying it takes longer than this.
    pub slow_apply: Duration,
    /// A call that takes longer than this is logged, with the time spent in each of its phases.
    pub slow_request: Duration,
    /// Whether to record latency histograms of gRPC calls.
    pub has_extensive_metrics: bool,
    pub features: Vec<Feature>,
    pub log: logging::LogSettings,
    pub audit: Option<logging::AuditSettings>,
    pub traces: Option<TraceSettings>,
    /// Zero turns the scrub off.
    pub scrub_period: Duration,
    pub max_repairs: u64,
    pub restores_archive: bool,
    /// Empty without `--stele-archive-adopt-line`.
    pub adopted_line: String,
    pub applies_before_sync: bool,
    pub has_eager_progress: bool,
    pub reports_health: bool,
    pub redirects_when_behind: bool,
    /// Empty without `--stele-take-turns`.
    pub turn_prefixes: Vec<String>,
    pub(crate) http2_server: Http2Server,
    pub testing: Testing,
    pub archive: Option<ArchiveOptions>,
    /// The options that the user set, formatted as a command line with secrets hidden.
    pub given: String,
    /// Warnings about the options. The caller logs them once logging is set up.
    pub notices: Vec<String>,
}

/// How much history automatic compaction keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Keep the revisions that are younger than this.
    Periodic(Duration),
    /// Keep this many revisions.
    Revision(i64),
}

/// The action that a command line asks for.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    Serve(Box<Config>),
    Help,
    Version,
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ConfigError {
    /// The command line is malformed. The process prints its usage and exits with 2.
    #[error("{0}")]
    Usage(String),
    /// The options are not valid. The process logs the error and exits with 1.
    #[error("{0}")]
    Invalid(String),
}

fn invalid<T>(text: impl Into<String>) -> Result<T, ConfigError> {
    Err(ConfigError::Invalid(text.into()))
}

/// Adds the notice `label: a, b, c`, unless there are no items.
fn note_list(notices: &mut Vec<String>, label: &str, items: impl IntoIterator<Item: ToString>) {
    let items = Vec::from_iter(items.into_iter().map(|item| item.to_string()));
    if !items.is_empty() {
        notices.push(format!("{label}: {}", items.join(", ")));
    }
}

/// Reads the options of a process: its arguments without the program's name,
/// and its environment.
pub fn read(
    args: impl IntoIterator<Item = String>,
    variables: impl IntoIterator<Item = (String, String)>,
) -> Result<Action, ConfigError> {
    let mut values = FlagValues::from_args(args)?;
    if values.get(flags::HELP) {
        return Ok(Action::Help);
    }
    if values.get(flags::VERSION) {
        return Ok(Action::Version);
    }
    let mut variables = Variables::from_iter(variables);
    let mut notices = Vec::new();
    let is_given = |name: &str| flags::find(name).is_some_and(|flag| values.is_given(flag));
    let bitnami = sources::bitnami::translate(&mut variables, is_given, &mut notices)?;
    let is_in_image = value_of(&variables, image::SWITCH) == Some("yes");
    let file_in_variable = value_of(&variables, CONFIG_FILE_VARIABLE).map(PathBuf::from);
    match path(&values, flags::CONFIG_FILE).or(file_in_variable) {
        Some(path) => {
            let label = format!(
                "all options are read from {}; other flags and environment variables are ignored",
                path.display()
            );
            note_list(&mut notices, &label, overridden_by_file(&values, variables));
            values = FlagValues::from_file(&path, &mut notices)?;
        }
        None => values.add_variables(variables, &mut notices)?,
    }
    let mut with_data = Vec::new();
    if is_in_image {
        with_data = image::place_data(&mut values, bitnami.has_default_data_dir, &mut notices)?;
    } else if path(&values, flags::DATA_DIR).is_none() {
        with_data.extend(default_data_dirs(&values.get(flags::NAME)));
        with_data.retain(|dir| may_have_data(dir));
    }
    let mut config = Config::check(values, notices)?;
    config.default_dirs_with_data = with_data;
    config.auth.root_password = bitnami.root_password;
    config.initial_snapshot = bitnami.initial_snapshot;
    let has_service = matches!(config.initial.discovery, Some(Discovery::Service(_)));
    if config.initial.is_auto && (has_service || config.initial_snapshot.is_some()) {
        return invalid(
            "--initial-cluster-state auto works neither with --discovery-endpoints nor with \
             ETCD_START_FROM_SNAPSHOT, which give an empty member its old id; use one or the other",
        );
    }
    Ok(Action::Serve(Box::new(config)))
}

const CONFIG_FILE_VARIABLE: &str = "ETCD_CONFIG_FILE";

/// The names of the flags and variables that a configuration file overrides.
fn overridden_by_file(values: &FlagValues, variables: Variables) -> Vec<String> {
    let given = flags::FLAGS
        .iter()
        .filter(|flag| values.is_given(flag) && flag.name != flags::CONFIG_FILE.flag.name)
        .map(|flag| format!("--{}", flag.name));
    let variables = variables
        .into_keys()
        .filter(|name| name.starts_with(flags::VARIABLE_PREFIX) && name != CONFIG_FILE_VARIABLE);
    given.chain(variables).collect()
}

impl Config {
    /// Refuses to choose between two default directories with data, because either may be a trial
    /// restore. [`read`] leaves this check out, so that a running member's health check still passes.
    pub(crate) fn check_data_dir_is_unambiguous(&self) -> Result<(), ConfigError> {
        let [first, others @ ..] = &self.default_dirs_with_data[..] else {
            return Ok(());
        };
        let Some(second) = others.iter().find(|dir| !is_same_dir(first, dir)) else {
            return Ok(());
        };
        invalid(format!(
            "both {} and {} contain a member's data; choose one with --data-dir, or move the other \
             away",
            first.display(),
            second.display()
        ))
    }

    fn check(mut values: FlagValues, mut notices: Vec<String>) -> Result<Config, ConfigError> {
        let given = values.to_line();
        let gates = values.take_old_names(&mut notices) + &values.get(flags::FEATURE_GATES);
        let values = &values;
        let name = values.get(flags::NAME);
        let data_dir = path(values, flags::DATA_DIR).unwrap_or_else(|| default_data_dir(&name));
        effect::check(values, has_log(values, &data_dir), &mut notices)?;
        options::quoting::check(values, &mut notices);
        options::turns::check(values, &mut notices);

        let listen = options::listening::listen(values)?;
        let self_made = options::tls::self_made(values, &listen, &data_dir, &mut notices)?;
        let tls = options::tls::settings(values, &listen, &self_made, &mut notices)?;
        let peer_tls = options::tls::peer_settings(values, &listen, &self_made, &mut notices)?;
        let (heartbeat, election_timeout) = options::cluster::raft_times(values)?;
        let features = features::parse(&gates, &mut notices)
            .or_else(|reason| invalid(format!("--feature-gates: {reason}")))?;
        let initial = Initial::from_values(values)?;
        Ok(Config {
            data_dir,
            default_dirs_with_data: Vec::new(),
            keeps_etcd_files: values.get(flags::STELE_KEEP_ETCD_FILES),
            wal_dir: path(values, flags::WAL_DIR),
            peer_local_address: options::initial::local_address(&features, &initial, &mut notices),
            initial,
            initial_snapshot: None,
            advertise_client_urls: options::listening::advertise_client_urls(values)?,
            connections: options::listening::connections(values),
            tls,
            peer_tls,
            self_made,
            access: options::listening::access(values)?,
            auth: options::auth::auth(values, &mut notices)?,
            has_gateway: values.get(flags::ENABLE_GRPC_GATEWAY),
            console: options::listening::console(values)?,
            heartbeat,
            election_timeout,
            unsafe_no_fsync: values.get(flags::UNSAFE_NO_FSYNC),
            max_request_bytes: max_request_bytes(values, &mut notices)?,
            max_txn_ops: size(values, flags::MAX_TXN_OPS)?,
            quota_bytes: match values.get(flags::QUOTA_BACKEND_BYTES) {
                0 => Some(DEFAULT_QUOTA_BYTES),
                bytes => u64::try_from(bytes).ok(),
            },
            disk_reserve: options::space::disk_reserve(values),
            compact_when_full: options::space::compact_when_full(values)?,
            memory: options::memory::shares(values, &mut notices)?,
            large_value_bytes: size(values, flags::STELE_LARGE_VALUE_BYTES)?,
            auto_compaction: auto_compaction(values)?,
            watch_progress_interval: watch_progress_interval(values, &mut notices),
            slow_apply: values.get(flags::WARNING_APPLY_DURATION),
            slow_request: match values.get(flags::WARNING_UNARY_REQUEST_DURATION) {
                Duration::ZERO => DEFAULT_SLOW_REQUEST,
                duration => duration,
            },
            has_extensive_metrics: values.get(flags::METRICS) == "extensive",
            cluster: options::cluster::cluster(values, &features)?,
            features,
            traces: options::traces::settings(values)?,
            scrub_period: values.get(flags::STELE_SCRUB_PERIOD),
            max_repairs: values.get(flags::STELE_MAX_REPAIRS),
            restores_archive: values.get(flags::STELE_ARCHIVE_RESTORE),
            adopted_line: values.get(flags::STELE_ARCHIVE_ADOPT_LINE),
            applies_before_sync: values.get(flags::STELE_APPLY_BEFORE_SYNC),
            has_eager_progress: values.get(flags::STELE_EAGER_PROGRESS),
            reports_health: values.get(flags::STELE_REPORT_HEALTH),
            redirects_when_behind: values.get(flags::STELE_REDIRECT_WHEN_BEHIND),
            turn_prefixes: options::turns::prefixes(values)?,
            http2_server: options::listening::http2_server(values)?,
            testing: options::testing::testing(values)?,
            archive: options::archive::archive(values, &mut notices)?,
            log: options::logs::logs(values, &mut notices)?,
            audit: options::logs::audit(values, &mut notices)?,
            listen,
            name,
            given,
            notices,
        })
    }
}

/// Reads a path. An empty value gives `None`.
fn path(values: &FlagValues, key: Key<String>) -> Option<PathBuf> {
    Some(values.get(key))
        .filter(|path| !path.is_empty())
        .map(PathBuf::from)
}

/// Reads a size or count that must fit in a `usize`.
fn size(values: &FlagValues, key: Key<u64>) -> Result<usize, ConfigError> {
    let name = key.flag.name;
    usize::try_from(values.get(key))
        .or_else(|_| invalid(format!("--{name} is larger than this machine can address")))
}

fn max_request_bytes(values: &FlagValues, notices: &mut Vec<String>) -> Result<usize, ConfigError> {
    let bytes = values.get(flags::MAX_REQUEST_BYTES);
    if bytes > MAX_RECOMMENDED_REQUEST_BYTES {
        notices.push(format!(
            "--max-request-bytes is {bytes}; requests above {MAX_RECOMMENDED_REQUEST_BYTES} \
             bytes make other requests wait"
        ));
    }
    size(values, flags::MAX_REQUEST_BYTES)
}

fn watch_progress_interval(values: &FlagValues, notices: &mut Vec<String>) -> Duration {
    let interval = values.get(flags::WATCH_PROGRESS_NOTIFY_INTERVAL);
    if interval.is_zero() {
        return DEFAULT_PROGRESS_INTERVAL;
    }
    if interval < MIN_PROGRESS_INTERVAL {
        notices.push(format!(
            "--watch-progress-notify-interval is raised from {interval:?} to \
             {MIN_PROGRESS_INTERVAL:?}"
        ));
    }
    interval.max(MIN_PROGRESS_INTERVAL)
}

/// Reads the auto-compaction options. A retention without a unit means hours in periodic mode, and
/// revisions in revision mode.
fn auto_compaction(values: &FlagValues) -> Result<Option<AutoCompaction>, ConfigError> {
    let mode = values.get(flags::AUTO_COMPACTION_MODE);
    let text = values.get(flags::AUTO_COMPACTION_RETENTION);
    let periodic = |age: Duration| (!age.is_zero()).then_some(AutoCompaction::Periodic(age));
    let parsed = match (mode.as_str(), text.parse::<u32>()) {
        ("periodic", Ok(hours)) => Ok(periodic(Duration::from_secs(3600) * hours)),
        ("periodic", Err(_)) => parse_duration(&text).map(periodic),
        ("revision", Ok(0)) => Ok(None),
        ("revision", _) => match text.parse::<i64>() {
            Ok(count) if count > 0 => Ok(Some(AutoCompaction::Revision(count))),
            _ => Err(format!("{text:?} is not a number of revisions")),
        },
        _ => {
            return invalid(format!(
                "--auto-compaction-mode is {mode:?}, must be one of: periodic, revision"
            ));
        }
    };
    parsed.or_else(|why| invalid(format!("--auto-compaction-retention in mode {mode}: {why}")))
}

/// Returns `NAME.etcd`, as in etcd, unless `NAME.stele` from an earlier release has data.
fn default_data_dir(name: &str) -> PathBuf {
    let [etcds, earlier] = default_data_dirs(name);
    if may_have_data(&earlier) {
        return earlier;
    }
    etcds
}

fn default_data_dirs(name: &str) -> [PathBuf; 2] {
    [
        format!("{name}.etcd").into(),
        format!("{name}.stele").into(),
    ]
}

/// A link, or a volume that is mounted twice, gives one directory two paths.
fn is_same_dir(first: &Path, second: &Path) -> bool {
    match (first.metadata(), second.metadata()) {
        (Ok(first), Ok(second)) => first.dev() == second.dev() && first.ino() == second.ino(),
        _ => false,
    }
}

/// Whether the member certainly belongs to a cluster already.
fn has_log(values: &FlagValues, data_dir: &Path) -> bool {
    let wal_dir = path(values, flags::WAL_DIR).unwrap_or_else(|| data_dir.join("member/wal"));
    let mut files = wal_dir.read_dir().into_iter().flatten().flatten();
    files.any(|file| file.path().extension().is_some_and(|end| end == "wal"))
}

/// Whether the directory has a member's data. An unreadable directory is assumed to have some.
fn may_have_data(dir: &Path) -> bool {
    let has = |name| dir.join(name).try_exists().unwrap_or(true);
    dir.is_dir() && (has("member") || has("FORMAT"))
}
