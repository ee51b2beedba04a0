//! The options of `stele dev`, and the command line that passes them to its other processes.

use std::ffi::OsString;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser};
use rustix::process::Pid;

use crate::api::rpc::faults::FaultAction;
use crate::api::rpc::faults::place::{FaultPlace, key_text};
use crate::cli::parent::Parent;
use crate::config::{parse_bool, parse_duration};

const DEFAULT_PORT: u16 = 2379;

/// `stele dev` depends on its own values for the options that begin like this.
const OWN_OPTIONS: [&str; 12] = [
    "name",
    "data-dir",
    "wal-dir",
    "config-file",
    "initial-cluster",
    "initial-advertise",
    "listen-client-urls",
    "listen-peer-urls",
    "log-",
    "stele-fault",
    "stele-chaos",
    "stele-exit",
];

#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct DevOptions {
    /// Number of members, from 1 to 9
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub(super) members: u16,
    /// Client port of the first member; the others use the next ports. 0: any free ports
    #[arg(long, default_value_t = DEFAULT_PORT)]
    pub(super) port: u16,
    /// IPv4 address on which clients are served, such as 0.0.0.0 in a container
    #[arg(long, default_value_t = Ipv4Addr::LOCALHOST)]
    pub(super) host: Ipv4Addr,
    /// An option for every member, such as --quota-backend-bytes=8GiB or --auto-tls; may be repeated
    #[arg(long = "server-option", value_name = "OPTION", allow_hyphen_values = true, value_parser = parse_server_option)]
    pub(super) server_options: Vec<String>,
    /// Start with the keys of a snapshot, of `etcdctl get -w json`, or of a JSON or YAML map
    #[arg(long, value_name = "FILE")]
    pub(super) load: Option<PathBuf>,
    /// Print each call and event on stderr: connection, method, keys, compares, outcome and revision
    #[arg(long)]
    pub(super) trace: bool,
    /// Inject random faults that a real cluster can also have [default seed: a random one]
    #[arg(long, value_name = "SEED", group = "search")]
    chaos: Option<Option<u64>>,
    /// Run the command again and again, each time with another fault, and report what breaks it
    #[arg(long, group = "search", requires = "command")]
    pub(super) explore: bool,
    /// Inject the faults that --explore has printed, such as lose-reply:Txn:/counter:2
    #[arg(
        long,
        value_name = "FAULTS",
        value_delimiter = ',',
        conflicts_with = "search"
    )]
    pub(super) replay: Vec<FaultPlace>,
    /// Limit --explore or --chaos to the keys with this prefix
    #[arg(long, requires = "search")]
    pub(super) prefix: Option<String>,
    /// The faults that --explore tries [default: lose-reply, compact, late-write, error, conflict,
    /// cut-watch, delay, lose-lease]
    #[arg(long, value_delimiter = ',', value_parser = FaultAction::at_places)]
    pub(super) actions: Vec<FaultAction>,
    /// The most faults or pairs of faults that --explore tries [default: 100]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) runs: Option<u32>,
    /// Let --explore go on after the first wrong result or hang
    #[arg(long)]
    pub(super) keep_going: bool,
    /// Let --explore pass a run in which the client only gave up at the injected fault
    #[arg(long, requires = "explore")]
    pub(super) allow_give_up: bool,
    /// --explore takes a longer run for a hang [default: 5m without faults, then by that run's time]
    #[arg(long, value_parser = parse_duration)]
    pub(super) run_timeout: Option<Duration>,
    /// Kill these members of a running `stele dev`, such as dev2
    #[arg(long, value_name = "MEMBERS", conflicts_with_all = ["restart", "command"])]
    pub(super) kill: Option<String>,
    /// Start these members of a running `stele dev` again, with their data; kill them first if they run
    #[arg(long, value_name = "MEMBERS", conflicts_with = "command")]
    pub(super) restart: Option<String>,
    /// For --kill and --restart: the directory that `stele dev` has printed
    #[arg(long, env = "STELE_DEV_DIR", value_name = "DIR")]
    pub(super) dev_dir: Option<PathBuf>,
    /// Run this with ETCD_ENDPOINTS and ETCDCTL_ENDPOINTS set, then exit with its status
    #[arg(last = true)]
    pub(super) command: Vec<OsString>,
}

impl DevOptions {
    /// The seed, if chaos is on. Without a given seed, each call draws a new one.
    pub(super) fn choose_seed(&self) -> Option<u64> {
        // 32 bits are short to type, and fit the numbers of every JSON parser.
        let random = || rand::random::<u32>().into();
        self.chaos.map(|seed| seed.unwrap_or_else(random))
    }

    pub(super) fn check(&self) -> Result<(), &'static str> {
        let is_for_search = !self.actions.is_empty()
            || self.runs.is_some()
            || self.keep_going
            || self.run_timeout.is_some();
        if is_for_search && !self.explore {
            Err("--actions, --runs, --keep-going and --run-timeout need --explore")
        } else if self.members > 1 && self.counts_calls() {
            Err("--explore and --replay count the calls of one member; leave --members out")
        } else {
            Ok(())
        }
    }

    pub(super) fn counts_calls(&self) -> bool {
        self.explore || !self.replay.is_empty()
    }

    /// `--prefix`, in the notation of recorded keys.
    pub(super) fn prefix_text(&self) -> String {
        key_text(self.prefix.as_deref().unwrap_or_default().as_bytes())
    }

    pub(super) fn has_tls(&self) -> bool {
        let is_tls = |option: &String| {
            let (name, value) = option.split_once('=').unwrap_or((option, "true"));
            name == "--cert-file" || (name == "--auto-tls" && parse_bool(value) == Ok(true))
        };
        self.server_options.iter().any(is_tls)
    }

    /// The options that describe the cluster, where they differ from the defaults.
    pub(super) fn cluster_args(&self) -> Vec<OsString> {
        let mut args: Vec<OsString> = Vec::new();
        if self.members != 1 {
            args.push(format!("--members={}", self.members).into());
        }
        if self.port != DEFAULT_PORT {
            args.push(format!("--port={}", self.port).into());
        }
        if self.host != Ipv4Addr::LOCALHOST {
            args.push(format!("--host={}", self.host).into());
        }
        for option in &self.server_options {
            args.push(format!("--server-option={option}").into());
        }
        if let Some(file) = &self.load {
            let mut load = OsString::from("--load=");
            load.push(file);
            args.push(load);
        }
        args
    }

    /// A command line with these options.
    fn to_args(&self) -> Vec<OsString> {
        let mut args = self.cluster_args();
        if let Some(seed) = self.choose_seed() {
            args.push(format!("--chaos={seed}").into());
        }
        for (flag, is_set) in [
            ("--explore", self.explore),
            ("--trace", self.trace),
            ("--allow-give-up", self.allow_give_up),
            ("--keep-going", self.keep_going),
        ] {
            if is_set {
                args.push(flag.into());
            }
        }
        if let Some(prefix) = &self.prefix {
            args.push(format!("--prefix={prefix}").into());
        }
        if let Some(runs) = self.runs {
            args.push(format!("--runs={runs}").into());
        }
        if let Some(timeout) = self.run_timeout {
            args.push(format!("--run-timeout={}ms", timeout.as_millis()).into());
        }
        for place in &self.replay {
            args.push(format!("--replay={place}").into());
        }
        for action in &self.actions {
            args.push(format!("--actions={}", action.name()).into());
        }

        args.push("--".into());
        args.extend(self.command.iter().cloned());
        args
    }
}

/// Accepts the option with or without its dashes, and with a space before its value.
fn parse_server_option(text: &str) -> Result<String, String> {
    let option = text.trim().trim_start_matches('-');
    match option.split_once(['=', ' ']) {
        _ if option.is_empty() => Err("give an option of the server, such as --auto-tls".to_owned()),
        _ if OWN_OPTIONS.iter().any(|own| option.starts_with(own)) => {
            Err("stele dev sets this option itself; see --host, --port and --chaos, or run `stele --stele-faults`".to_owned())
        }
        // One more origin does not shut out the local pages.
        Some(("cors", origins)) if !origins.ends_with(",loopback") => Ok(format!("--cors={origins},loopback")),
        Some((name, value)) => Ok(format!("--{name}={value}")),
        None => Ok(format!("--{option}")),
    }
}

/// Started by `stele dev`; not for direct use.
#[derive(Debug, Parser)]
pub(super) struct Job {
    pub(super) parent: i32,
    pub(super) dir: PathBuf,
    #[arg(long)]
    pub(super) json: bool,
    #[command(flatten)]
    pub(super) options: DevOptions,
}

impl Job {
    pub(super) fn parent(&self) -> Parent {
        Pid::from_raw(self.parent).map_or(Parent::Exited, Parent::Running)
    }

    /// The same job, with this process as the parent.
    pub(super) fn args_for_child(&self) -> Vec<OsString> {
        let mut args = vec![
            std::process::id().to_string().into(),
            self.dir.clone().into(),
        ];
        if self.json {
            args.push("--json".into());
        }
        args.extend(self.options.to_args());
        args
    }
}
