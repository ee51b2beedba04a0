//! The options of `stele dev`, and the command line that passes them to its other processes.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Parser};
use rustix::process::Pid;

use crate::cli::parent::Parent;

#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct DevOptions {
    /// Number of members, from 1 to 9
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub(super) members: u16,
    /// Client port of the first member; the others use the next ports. 0: any free ports
    #[arg(long, default_value_t = 2379)]
    pub(super) port: u16,
    /// Start with the keys of a snapshot, or of a JSON or YAML map of keys and values
    #[arg(long, value_name = "FILE")]
    pub(super) load: Option<PathBuf>,
    /// Inject random faults that a real cluster can also have [default seed: a random one]
    #[arg(long, value_name = "SEED")]
    chaos: Option<Option<u64>>,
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

    /// A command line with these options.
    fn to_args(&self) -> Vec<OsString> {
        let mut args: Vec<OsString> = vec![
            format!("--members={}", self.members).into(),
            format!("--port={}", self.port).into(),
        ];
        if let Some(file) = &self.load {
            args.push(OsString::from_iter(["--load=".as_ref(), file.as_os_str()]));
        }
        if let Some(seed) = self.choose_seed() {
            args.push(format!("--chaos={seed}").into());
        }
        args.push("--".into());
        args.extend(self.command.iter().cloned());
        args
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
        args.extend(self.json.then(|| OsString::from("--json")));
        args.extend(self.options.to_args());
        args
    }
}
