//! The command line of the benchmark.
//!
//! `cargo bench` passes `--bench` to every benchmark. It is ignored here.

use std::path::PathBuf;
use std::time::Duration;

use lexopt::prelude::{Long, Short, ValueExt as _};

pub const USAGE: &str = "\
usage: make bench OPTIONS='...'

  --quick            one round of 1 s, with 10,000 keys instead of 100,000
  --cluster          three members instead of one; adds the scenarios of saturation
  --only TEXT        scenarios whose name contains TEXT; may be repeated
  --target LIST      of etcd,former,stele; all but former by default, which is the
                     build of stele that STELE_FORMER_BINARY names
  --tonic            use tonic's client instead of the light one
  --seconds N        how long a round of a scenario is measured (default 3)
  --rounds N         rounds of each scenario; the median is reported (default 3)
  --data DIR         where the servers keep their data: a disk, not memory
  --list             print the names of the scenarios
";

/// The kinds of server, in the order in which they run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Etcd,
    /// An earlier build of stele, to measure the effect of a change.
    Former,
    Stele,
}

impl Kind {
    pub const ALL: [Kind; 3] = [Kind::Etcd, Kind::Former, Kind::Stele];

    pub fn name(self) -> &'static str {
        match self {
            Kind::Etcd => "etcd",
            Kind::Former => "former",
            Kind::Stele => "stele",
        }
    }
}

#[derive(Clone, Debug)]
pub struct Options {
    pub is_quick: bool,
    /// Measures clusters instead of single servers.
    pub is_cluster: bool,
    /// Selects the scenarios whose name contains one of these strings. An empty list selects all
    /// scenarios.
    pub only: Vec<String>,
    pub targets: Vec<Kind>,
    pub measured: Duration,
    pub rounds: usize,
    pub data: PathBuf,
    pub is_list: bool,
    pub is_tonic_only: bool,
}

impl Options {
    pub fn selects(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|part| name.contains(part))
    }
}

/// Parses the arguments. Returns `None` if the user asked for help.
pub fn read(arguments: lexopt::Parser) -> Result<Option<Options>, lexopt::Error> {
    let mut arguments = arguments;
    let mut is_quick = false;
    let mut only = Vec::new();
    let mut targets = vec![Kind::Etcd, Kind::Stele];
    let mut seconds: Option<f64> = None;
    let mut rounds: Option<usize> = None;
    let mut is_cluster = false;
    let mut data = target_folder().join("bench/data");
    let mut is_list = false;
    let mut is_tonic_only = false;
    while let Some(argument) = arguments.next()? {
        match argument {
            Long("quick") => is_quick = true,
            Long("cluster") => is_cluster = true,
            Long("only") => only.push(arguments.value()?.string()?),
            Long("target") => targets = arguments.value()?.parse_with(kinds)?,
            Long("seconds") => seconds = Some(arguments.value()?.parse()?),
            Long("rounds") => rounds = Some(arguments.value()?.parse()?),
            Long("data") => data = arguments.value()?.into(),
            Long("list") => is_list = true,
            Long("tonic") => is_tonic_only = true,
            Long("bench") => {}
            Short('h') | Long("help") => return Ok(None),
            other => return Err(other.unexpected()),
        }
    }
    let (default_seconds, default_rounds) = if is_quick { (1.0, 1) } else { (3.0, 3) };
    let seconds = seconds.unwrap_or(default_seconds);
    let measured = Duration::try_from_secs_f64(seconds)
        .ok()
        .filter(|measured| !measured.is_zero())
        .ok_or("--seconds must be above 0")?;
    Ok(Some(Options {
        is_quick,
        is_cluster,
        only,
        targets,
        measured,
        rounds: rounds.unwrap_or(default_rounds).max(1),
        data,
        is_list,
        is_tonic_only,
    }))
}

/// Parses a list of targets and sorts it into the order in which they run.
fn kinds(list: &str) -> Result<Vec<Kind>, String> {
    let mut kinds = Vec::new();
    for name in list.split(',') {
        let kind = Kind::ALL.into_iter().find(|kind| kind.name() == name);
        kinds.push(kind.ok_or_else(|| format!("{name} is none of etcd, former, stele"))?);
    }
    kinds.sort();
    kinds.dedup();
    Ok(kinds)
}

/// Cargo's target folder: this binary is in `<target>/<profile>/deps`.
fn target_folder() -> PathBuf {
    std::env::current_exe()
        .ok()
        .and_then(|path| path.ancestors().nth(3).map(PathBuf::from))
        .unwrap_or_else(|| PathBuf::from("target"))
}
