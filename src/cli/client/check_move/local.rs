//! Reads the options and measures the disk of the members on this machine.
//!
//! A server's process belongs to the cluster if the log that it has open names the cluster's id.
//! Its files are read through `/proc`, so a member in a container is found from the host too.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use super::facts::{ClusterFacts, DiskFacts, LocalFacts, MemberFacts, OptionFacts};
use super::peers::{self, SharedView};
use crate::cli::health::Process;
use crate::config::{self, Action, Config};
use crate::formats::wal::metadata;
use crate::net::tls::SystemRoots;
use crate::node::check_key_files;
use crate::state::storage::data_dir::etcd_database;
use crate::state::storage::free_bytes;

/// Examines flags that the operator has given.
pub(super) fn of_flags(flags: &[String], cluster: &ClusterFacts) -> LocalFacts {
    let name = "the given member";
    let config = match read_config(flags.to_vec(), crate::cli::variables()) {
        Ok(config) => config,
        Err(reason) => {
            let disk = Err("its data directory is unknown".to_owned());
            return without_peers(name, OptionFacts::Refused(reason), disk);
        }
    };

    let view = SharedView {
        has_files: true,
        has_network: false,
    };
    let own = cluster
        .members
        .iter()
        .find(|member| member.name == config.name);
    let disk = measure(&etcd_database(&config.data_dir));
    examine(name, &config, own, cluster, view, disk)
}

/// Examines the cluster's members that run on this machine. Takes on the working directory and
/// the system's CAs of each.
pub(super) fn of_processes(cluster: &ClusterFacts) -> Result<Vec<LocalFacts>, String> {
    let mut found = Vec::new();
    for process in Process::members().map_err(|error| format!("/proc: {error}"))? {
        let files = open_files(&process);
        let segment = files
            .iter()
            .find(|file| file.extension().is_some_and(|end| end == "wal"));
        // A log that cannot be read does not count, and the verdict names each member not found.
        let owner = segment.and_then(|file| metadata(file.parent()?).ok()?);
        let owner = owner.filter(|owner| owner.cluster_id == cluster.id);
        let mut members = cluster.members.iter();
        let Some(member) = owner.and_then(|owner| members.find(|each| each.id == owner.member_id))
        else {
            continue;
        };
        let database = files.iter().find(|file| file.ends_with("member/snap/db"));
        let database = database.ok_or_else(|| "it has no database open".to_owned());
        let disk = database.and_then(|database| measure(database));
        let name = &member.name;
        found.push(match options_of(&process) {
            Ok((Ok(config), view)) => examine(name, &config, Some(member), cluster, view, disk),
            Ok((Err(reason), _)) => without_peers(name, OptionFacts::Refused(reason), disk),
            Err(error) => {
                let reason = format!("process {}: {error}", process.pid);
                without_peers(name, OptionFacts::Unknown(reason), disk)
            }
        });
    }
    found.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(found)
}

/// The files that a process has open. Empty if it belongs to another user, or has ended.
fn open_files(process: &Process) -> Vec<PathBuf> {
    let links = fs::read_dir(process.file("fd")).into_iter().flatten();
    let targets = links.filter_map(|link| fs::read_link(link.ok()?.path()).ok());
    targets.map(|target| seen_by(process, &target)).collect()
}

/// The path by which we reach the file that `process` knows as `path`.
fn seen_by(process: &Process, path: &Path) -> PathBuf {
    match path.strip_prefix("/") {
        Ok(below_root) => process.file("root").join(below_root),
        Err(_) => process.file("cwd").join(path),
    }
}

fn options_of(process: &Process) -> io::Result<(Result<Config, String>, SharedView)> {
    let (mut flags, mut variables) = (Vec::from_iter(process.flags()), process.variables()?);
    redirect_config_file(&mut flags, &mut variables, |path| {
        seen_by(process, path.as_ref()).display().to_string()
    });
    env::set_current_dir(process.file("cwd"))?;
    let variable = |wanted: &str| {
        let (_, value) = variables.iter().find(|(name, _)| name == wanted)?;
        Some(value.into())
    };
    SystemRoots::named_by(variable).adopt();

    let file_id = |path: PathBuf| fs::metadata(path).map(|found| (found.dev(), found.ino()));
    let view = SharedView {
        has_files: file_id(process.file("root"))? == file_id("/".into())?,
        has_network: file_id(process.file("ns/net"))? == file_id("/proc/self/ns/net".into())?,
    };
    Ok((read_config(flags, variables), view))
}

/// Replaces the path of the configuration file, wherever it is given.
pub(super) fn redirect_config_file(
    flags: &mut [String],
    variables: &mut [(String, String)],
    redirect: impl Fn(&str) -> String,
) {
    let mut is_path = false;
    for flag in flags {
        let bare = flag
            .strip_prefix('-')
            .map(|rest| rest.trim_start_matches('-'));
        let is_next_path = bare == Some("config-file");
        match bare.and_then(|bare| bare.strip_prefix("config-file=")) {
            Some(path) if !path.is_empty() => *flag = format!("--config-file={}", redirect(path)),
            None if is_path && !flag.is_empty() => *flag = redirect(flag),
            _ => {}
        }
        is_path = is_next_path;
    }
    for (name, path) in variables {
        if name == "ETCD_CONFIG_FILE" && !path.is_empty() {
            *path = redirect(path);
        }
    }
}

fn read_config(flags: Vec<String>, variables: Vec<(String, String)>) -> Result<Config, String> {
    match config::read(flags, variables).map_err(|error| error.to_string())? {
        Action::Serve(config) => {
            let checked = config.check_data_dir_is_unambiguous();
            checked.map_err(|error| error.to_string())?;
            Ok(*config)
        }
        Action::Help | Action::Version => Err("--help and --version start no server".to_owned()),
    }
}

fn examine(
    name: &str,
    config: &Config,
    own: Option<&MemberFacts>,
    cluster: &ClusterFacts,
    view: SharedView,
    disk: Result<DiskFacts, String>,
) -> LocalFacts {
    let mut facts = without_peers(name, examine_options(config, view.has_files), disk);
    if let OptionFacts::Accepted { .. } = facts.options {
        facts.peers = peers::examine(config, own, cluster, view);
    }
    facts
}

fn without_peers(name: &str, options: OptionFacts, disk: Result<DiskFacts, String>) -> LocalFacts {
    LocalFacts {
        name: name.to_owned(),
        options,
        disk,
        peers: Err("its options or certificates cannot be used here".to_owned()),
    }
}

/// `has_our_root` says whether the paths in the options mean the same files for us.
fn examine_options(config: &Config, has_our_root: bool) -> OptionFacts {
    let makes_files = config.self_made.client.is_some() || config.self_made.peer.is_some();
    match check_key_files(config) {
        Err(error) if has_our_root && !makes_files => OptionFacts::Refused(error.to_string()),
        Err(error) => OptionFacts::Unknown(format!(
            "its certificate or key files cannot be read from here: {error}"
        )),
        Ok(()) => OptionFacts::Accepted {
            quota_bytes: config.quota_bytes.unwrap_or(u64::MAX),
            notices: config.notices.clone(),
        },
    }
}

fn measure(database: &Path) -> Result<DiskFacts, String> {
    let failed = |error: io::Error| format!("{}: {error}", database.display());
    Ok(DiskFacts {
        database_bytes: fs::metadata(database).map_err(failed)?.len(),
        free_bytes: free_bytes(database),
    })
}
