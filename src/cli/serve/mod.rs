//! Runs a [`Node`] and sets up its process: logging, file descriptors, the runtime, signals and
//! systemd. The exit code is 0 after a signal, 1 after an error, and 2 for a usage error.

mod allocator;
mod diagnosis;
mod greeting;
mod runtime;
mod systemd;

use std::convert::Infallible;
use std::ffi::OsString;
use std::io::Write as _;
use std::ops::ControlFlow::{self, Break, Continue};
use std::process::ExitCode;
use std::time::Duration;

use rustix::process::Signal;
use tokio::runtime::Builder;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use self::diagnosis::diagnose;
use self::greeting::greeting;
use super::failure::EXIT_USAGE;
use super::parent::Parent;
use super::signals::{Signals, Stop};
use super::{print, restore, tools, variables};
use crate::config::{self, Action, Config, ConfigError};
use crate::limits::tasks;
use crate::node::{Ending, Node, NotStarted, SERVER_VERSION, StartError, StartMode, priority};
use crate::state::storage::{OpenError, workers};
use crate::{logging, metrics};

/// How long the runtime waits for threads that are still busy after the node
/// has stopped. All data is durable by then.
const RUNTIME_LIMIT: Duration = Duration::from_secs(1);

/// How long a restart waits for a long read or a verification that keeps the old store open.
const CLOSE_LIMIT: Duration = Duration::from_secs(60);

/// Keeps a node that fails again and again from using a whole core.
const RESTART_PAUSE: Duration = Duration::from_millis(250);

const REMOVED: &str =
    "the member has been permanently removed from the cluster; its data directory must be deleted";

/// How long to wait for the cluster before telling systemd that the member is ready anyway. The
/// unit must not fail just because the other members have not started yet. etcd waits forever.
const READY_LIMIT: Duration = Duration::from_secs(5);

/// Parses the options and serves until the process is stopped.
pub(super) fn run(args: impl Iterator<Item = OsString>) -> ExitCode {
    // Look first, because the parent may exit at any moment.
    let parent = Parent::find();
    let request = arguments(args).and_then(read_options);
    match request {
        Ok(Action::Serve(config)) => {
            priority::probe_filter();
            serve(*config, parent)
        }
        Ok(Action::Help) => print(&tools::help()),
        Ok(Action::Version) => print(&version_text()),
        Err(ConfigError::Usage(error)) => {
            eprintln!("{error}\n{}", config::USAGE);
            ExitCode::from(EXIT_USAGE)
        }
        Err(error) => {
            // Log the error with default settings, because the log options may be invalid.
            if logging::init(&logging::LogSettings::default()).is_err() {
                eprintln!("{error}");
            }
            error!(target: logging::FATAL, %error, "cannot start");
            ExitCode::FAILURE
        }
    }
}

fn read_options(args: Vec<String>) -> Result<Action, ConfigError> {
    let action = config::read(args, variables())?;
    if let Action::Serve(config) = &action {
        config.check_data_dir_is_unambiguous()?;
    }
    Ok(action)
}

fn arguments(args: impl Iterator<Item = OsString>) -> Result<Vec<String>, ConfigError> {
    let text = |arg: OsString| {
        arg.into_string()
            .map_err(|arg| ConfigError::Usage(format!("not a flag: {}", arg.display())))
    };
    args.map(text).collect()
}

/// The output of `--version`: etcd's four lines, which scripts parse, then stele's own version.
fn version_text() -> String {
    let arch = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    format!(
        "etcd Version: {SERVER_VERSION}\n\
         Git SHA: {}\n\
         Go Version: none (stele {own}, written in Rust)\n\
         Go OS/Arch: {}/{arch}\n\
         stele Version: {own}\n",
        option_env!("STELE_GIT_SHA")
            .filter(|sha| !sha.is_empty())
            .unwrap_or("unknown"),
        std::env::consts::OS,
        own = env!("CARGO_PKG_VERSION"),
    )
}

fn serve(config: Config, parent: Option<Parent>) -> ExitCode {
    // This comes before the log's thread, which would take huge pages too.
    let small_pages = allocator::avoid_huge_pages();
    if let Err(error) = logging::init(&config.log) {
        eprintln!("{error}");
        return ExitCode::FAILURE;
    }
    info!(
        version = env!("CARGO_PKG_VERSION"),
        etcd_version = SERVER_VERSION,
        name = config.name,
        data_dir = %config.data_dir.display(),
        options = config.given,
        "starting stele"
    );
    for notice in &config.notices {
        warn!("{notice}");
    }
    if config.testing.exits_with_parent && parent.is_none() {
        warn!("--stele-exit-with-parent has no effect: the parent is outside this PID namespace");
    }
    let parent = parent.filter(|_| config.testing.exits_with_parent);
    if let Err(error) = small_pages {
        warn!(%error, "failed to turn off transparent huge pages; the member may need more memory");
    }
    if let Some(total_bytes) = config.memory.total_bytes {
        info!(
            total_bytes,
            cache_bytes = config.memory.cache_bytes,
            max_inflight_bytes = config.memory.max_inflight_bytes,
            "sized the memory budgets for the memory limit"
        );
    }
    raise_descriptor_limit();
    measure_options(&config);

    if let Err(failure) = restore::before_first_start(&config) {
        error!(target: logging::FATAL, error = failure.text, "cannot restore the snapshot");
        return ExitCode::FAILURE;
    }

    run_member(config, parent).unwrap_or_else(|error| {
        error!(target: logging::FATAL, %error, "cannot start the runtime");
        ExitCode::FAILURE
    })
}

/// Each connection and each table file needs a descriptor. The usual soft limit of 1024 exists only
/// to protect programs that use `select`, so it is safe to raise.
fn raise_descriptor_limit() {
    match rlimit::increase_nofile_limit(u64::MAX) {
        Ok(limit) => metrics::OS_FD_LIMIT.set(i64::try_from(limit).unwrap_or(i64::MAX)),
        Err(error) => warn!(%error, "cannot raise the limit on file descriptors"),
    }
}

/// Configures the metrics that depend on the options.
fn measure_options(config: &Config) {
    metrics::set_extensive(config.has_extensive_metrics);
    // Like etcd, report "no limit" as the largest number.
    let quota = config
        .quota_bytes
        .and_then(|bytes| i64::try_from(bytes).ok());
    metrics::SERVER_QUOTA_BACKEND_BYTES.set(quota.unwrap_or(i64::MAX));
    for feature in &config.features {
        metrics::SERVER_FEATURE_ENABLED
            .with_label_values(&[feature.name, feature.stage])
            .set(feature.is_on.into());
    }
}

/// Runs the member until a signal, until `parent` exits, or until it fails for good.
///
/// Each node has a runtime of its own, so no task can keep its files open after a restart.
fn run_member(mut config: Config, parent: Option<Parent>) -> std::io::Result<ExitCode> {
    // The signal handlers exist before the first node and outlast it, so that no signal is missed.
    let signal_runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("stele-signals")
        .enable_all()
        .build()?;
    let mut signals = tasks::block_on(&signal_runtime, async { listen(parent) })?;
    let mut mode = StartMode::Process;
    loop {
        let runtime = runtime::start(config.memory.total_bytes)?;
        let next = tasks::block_on(&runtime, run_node(&config, mode, &mut signals));
        runtime.shutdown_timeout(RUNTIME_LIMIT);
        mode = match next {
            Break(code) => return Ok(code),
            Continue(mode) => mode,
        };
        std::thread::sleep(RESTART_PAUSE);
        if !workers::wait_for_all(CLOSE_LIMIT) {
            error!("the store is still in use; start this member again to finish its repair");
            return Ok(ExitCode::FAILURE);
        }
        // Members may have been added since this option took effect.
        config.cluster.is_forced_new = false;
    }
}

/// Runs one node. Continues if a repair needs another.
async fn run_node(
    config: &Config,
    mode: StartMode,
    signals: &mut Signals,
) -> ControlFlow<ExitCode, StartMode> {
    let dirs = [Some(config.data_dir.clone()), config.wal_dir.clone()];
    let find_cause = || dirs.iter().flatten().find_map(|dir| diagnose(dir));
    let greeting = greeting(config);
    let waiting = CancellationToken::new();
    let opened = tokio::select! {
        opened = Node::open_for(config.clone(), mode, waiting.clone()) => opened,
        never = report_waiting(waiting) => match never {},
        stop = signals.next() => {
            info!(signal = name(stop), "stopped while starting");
            return Break(ExitCode::SUCCESS);
        }
    };
    let node = match opened {
        Ok(node) => node,
        Err(NotStarted::Removed) => {
            error!("{REMOVED}");
            return Break(ExitCode::SUCCESS);
        }
        Err(NotStarted::Failed(error)) => {
            let cause = is_about_files(&error).then(find_cause).flatten();
            error!(target: logging::FATAL, cause, %error, "cannot start");
            return Break(ExitCode::FAILURE);
        }
    };
    let serving = async {
        report_readiness(&node).await;
        if let Some(text) = greeting
            && node.ready().await.is_ok()
        {
            // A paused terminal must not keep the server from stopping.
            tasks::spawn_blocking(move || {
                logging::flush();
                std::io::stderr().write_all(text.as_bytes())
            });
        }
        std::future::pending().await
    };
    let ending = tokio::select! {
        stop = signals.next() => {
            info!(signal = name(stop), "stopping");
            stop_node(node, signals).await;
            return Break(ExitCode::SUCCESS);
        }
        ending = node.wait() => Some(ending),
        () = node.wants_restart() => None,
        never = serving => never,
    };
    if ending == Some(Ending::Failed) {
        let cause = find_cause().or_else(|| node.advice_without_peers());
        error!(cause, "stopping after a fatal error");
    }
    if let Some(mode) = node.next_start(config, ending) {
        info!("restarting within this process");
        // A signal waits meanwhile, and then stops the next start.
        node.stop().await;
        return Continue(mode);
    }
    let code = if ending == Some(Ending::Removed) {
        error!("{REMOVED}");
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    };
    stop_node(node, signals).await;
    Break(code)
}

async fn stop_node(node: Node, signals: &mut Signals) {
    systemd::notify("STOPPING=1");
    let mut stopping = std::pin::pin!(node.stop());
    loop {
        tokio::select! {
            () = &mut stopping => break info!("stopped"),
            // Some supervisors send a second signal. Ignore it: shutdown has its own timeout.
            stop = signals.next() => {
                info!(signal = name(stop), "already stopping; the signal is ignored");
            }
        }
    }
}

fn is_about_files(error: &StartError) -> bool {
    matches!(
        error,
        StartError::Open(OpenError::Io { .. } | OpenError::Storage(_))
            | StartError::Import(_)
            | StartError::Storage(_)
            | StartError::Consensus(_)
            | StartError::SelfMade(_)
            | StartError::Transfer(_)
    )
}

/// Lets systemd go on while the start waits for members that it may have yet to start.
async fn report_waiting(waiting: CancellationToken) -> Infallible {
    waiting.cancelled().await;
    tokio::time::sleep(READY_LIMIT).await;
    systemd::notify("READY=1");
    std::future::pending().await
}

/// Notifies systemd once clients are served, or after [`READY_LIMIT`] at the latest.
async fn report_readiness(node: &Node) {
    match tokio::time::timeout(READY_LIMIT, node.ready()).await {
        Ok(Ok(())) => systemd::notify("READY=1"),
        // The node is stopping, and `run_node` logs why.
        Ok(Err(_)) => {}
        Err(_) => {
            // This is usual at a first start. If it lasts, the node warns that it cannot publish itself.
            info!("not serving clients yet; waiting for a quorum of the cluster");
            systemd::notify("READY=1");
            systemd::notify("STATUS=waiting for a majority of the cluster");
            if node.ready().await.is_ok() {
                systemd::notify("STATUS=serving clients");
            }
        }
    }
}

fn listen(parent: Option<Parent>) -> std::io::Result<Signals> {
    // Catch SIGUSR1 and SIGUSR2, which would otherwise kill the process. etcd ignores them too.
    Signals::listen(&[Signal::USR1, Signal::USR2], None)?;
    Signals::listen(&[Signal::INT, Signal::TERM], parent)
}

fn name(stop: Stop) -> &'static str {
    match stop {
        Stop::Signal(Signal::INT) => "interrupt",
        Stop::Signal(_) => "terminate",
        Stop::ParentExited => "parent exited",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_begins_with_the_four_lines_of_etcd() {
        let text = version_text();
        let names = text.lines().filter_map(|line| line.split(": ").next());
        let expected = "etcd Version, Git SHA, Go Version, Go OS/Arch, stele Version";
        assert_eq!(Vec::from_iter(names).join(", "), expected);
        assert!(text.starts_with("etcd Version: 3.7.5\n"));
    }
}
