//! Runs the command once, beside a new member with the initial data.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::api::rpc::faults::place::FaultPlace;
use crate::cli::dev::cluster::DevCluster;
use crate::cli::dev::record::RunRecord;
use crate::cli::failure::Failure;

/// How much of the end of the command's output is kept. A replay shows all of it.
const OUTPUT_BYTES: u64 = 8192;
const OUTPUT_LINES: usize = 20;

pub(super) struct CommandRun {
    /// The exit code, or `None` if the command did not end in time.
    pub(super) code: Option<u8>,
    pub(super) took: Duration,
    pub(super) output: String,
    pub(super) record: RunRecord,
}

impl CommandRun {
    pub(super) fn has_passed(&self) -> bool {
        self.code == Some(0)
    }

    pub(super) fn verdict(&self) -> String {
        let seconds = self.took.as_secs_f64();
        match self.code {
            Some(0) => format!("passed in {seconds:.1} s"),
            Some(code) => format!("FAILED with status {code}"),
            None => format!("HUNG for {seconds:.0} s"),
        }
    }
}

pub(super) struct Runner<'a, 'job> {
    cluster: &'a mut DevCluster<'job>,
    /// The data directory after `--load`.
    initial: PathBuf,
    pub(super) limit: Duration,
}

impl<'a, 'job> Runner<'a, 'job> {
    pub(super) async fn new(
        cluster: &'a mut DevCluster<'job>,
        limit: Duration,
    ) -> Result<Runner<'a, 'job>, Failure> {
        cluster.load().await?;
        let data_dir = &cluster.members[0].data_dir;
        let initial = cluster.job.dir.join("initial");
        fs::create_dir_all(data_dir)?;
        fs::rename(data_dir, &initial)?;
        Ok(Runner {
            cluster,
            initial,
            limit,
        })
    }

    pub(super) fn print(&self, text: String) {
        self.cluster.stderr.print(text);
    }

    pub(super) async fn run(&mut self, plan: &[FaultPlace]) -> Result<CommandRun, Failure> {
        let cluster = &mut *self.cluster;
        let data_dir = cluster.members[0].data_dir.clone();
        let output = cluster.job.dir.join("output");
        copy_dir(&self.initial, &data_dir)?;
        cluster.start(plan).await?;

        let began = Instant::now();
        cluster.start_command(Some(File::create(&output)?))?;
        let code = tokio::time::timeout(self.limit, cluster.wait()).await;
        let took = began.elapsed();

        let record = cluster.stop()?;
        fs::remove_dir_all(data_dir)?;
        Ok(CommandRun {
            code: code.ok().transpose()?,
            took,
            output: last_lines(&output)?,
            record,
        })
    }
}

fn copy_dir(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_dir(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

fn last_lines(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let start = file.metadata()?.len().saturating_sub(OUTPUT_BYTES);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(OUTPUT_BYTES).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<&str> = text
        .lines()
        .filter(|line| !line.trim().is_empty())
        .collect();
    Ok(lines[lines.len().saturating_sub(OUTPUT_LINES)..].join("\n"))
}
