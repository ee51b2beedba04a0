//! Runs the cases one after another, and judges them.
//!
//! The cases share one cluster, because filling its store is slow. After a failure it is restarted.
//! If a member has died, or is still busy with the failed case, the next case gets a new cluster.
//!
//! Other work on the machine only ever adds CPU time. A case that seems to grow too fast is therefore
//! measured again, and fails only if every attempt does.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};

use crate::cases::{Case, Check, Form, SizedCheck};
use crate::members::Members;
use crate::support::process::Program;
use crate::table::{self, Row};

/// The large size, as a multiple of the usual one.
pub const SCALE: usize = 10;

/// The most CPU time of the large size, as a multiple of the usual size's.
const MAX_GROWTH: u32 = 15;

/// A usual size counts as costing at least this much. Each member's CPU time is rounded to ticks of
/// 10 ms, and only the large size fills a memtable or misses the caches.
const FLOOR: Duration = Duration::from_millis(100);

pub const ATTEMPTS: usize = 3;

/// Keeps a case from hanging. The longest one runs for two minutes.
pub const PATIENCE: Duration = Duration::from_secs(240);

/// After a failure, waiting any longer for the cluster would be slower than filling a new one.
const RECOVERY: Duration = Duration::from_secs(30);

pub struct Runner {
    program: Program,
    form: Form,
    /// `None` before the first case, and after a failure that the cluster did not survive.
    members: Option<Members>,
    failures: Vec<String>,
}

impl Runner {
    pub fn new(program: Program, form: Form) -> Runner {
        Runner {
            program,
            form,
            members: None,
            failures: Vec::new(),
        }
    }

    /// Runs a case and prints its row.
    pub async fn run(&mut self, case: &Case) {
        let mut members = match self.members.take() {
            Some(members) => members,
            None => self.start().await,
        };
        let mut row = Row::new(case.name);
        let outcome = self.check(case, &mut members, &mut row).await;
        self.record(&members, &row, &outcome);
        if outcome.is_ok() || recovers(&mut members).await {
            self.members = Some(members);
        }
    }

    /// Restarts all members and compares their hashes. Returns the failures of the whole run.
    pub async fn finish(mut self) -> Vec<String> {
        if let Some(mut members) = self.members.take() {
            let row = Row::new("kill -9, restart, hashes");
            let outcome = restart_and_compare(&mut members).await;
            self.record(&members, &row, &outcome);
        }
        self.failures
    }

    async fn start(&self) -> Members {
        let row = Row::new("start and fill a cluster");
        match Members::start(self.program, self.form).await {
            Ok(members) => {
                table::print_row(&row, &Ok(()));
                members
            }
            Err(error) => {
                let earlier = self.failures.join("\n");
                panic!("cannot fill the store: {error:#}\n{earlier}")
            }
        }
    }

    async fn check(&self, case: &Case, members: &mut Members, row: &mut Row) -> Result<()> {
        match case.check {
            Check::Growth { usual, run } => {
                row.usual_size = Some(usual);
                check_growth(members, usual, run, row).await?;
            }
            Check::Once(run) => row.note = supervise(members, run(members)).await?,
        }
        // The case's entries are still in the log, so the members may have to apply them again.
        if self.form == Form::Full {
            members.restart().await.context("after kill -9")?;
        }
        supervise(members, members.clean_up()).await
    }

    fn record(&mut self, members: &Members, row: &Row, outcome: &Result<()>) {
        table::print_row(row, outcome);
        if let Err(error) = outcome {
            let logs = members.keep_logs();
            let failure = format!("{}: {error:#} (logs: {logs})", row.name);
            self.failures.push(failure);
        }
    }
}

/// Whether the cluster can go on after a failed case. That case already counts as failed.
async fn recovers(members: &mut Members) -> bool {
    let recovery = async {
        members.restart().await?;
        supervise(members, members.clean_up()).await
    };
    matches!(tokio::time::timeout(RECOVERY, recovery).await, Ok(Ok(())))
}

async fn check_growth(
    members: &Members,
    usual_size: usize,
    run: SizedCheck,
    row: &mut Row,
) -> Result<()> {
    let mut attempt = 1;
    loop {
        let usual = supervise(members, run(members, usual_size)).await;
        let usual = usual.context("at the usual size")?;
        row.usual = Some(usual);
        supervise(members, members.clean_up()).await?;

        let large = supervise(members, run(members, SCALE * usual_size)).await?;
        row.large = Some(large);
        let verdict = judge(usual.cpu, large.cpu);
        if verdict.is_ok() || attempt == ATTEMPTS {
            return verdict;
        }
        attempt += 1;
        row.note = format!("attempt {attempt}");
        supervise(members, members.clean_up()).await?;
    }
}

/// Compares the CPU times of the two sizes.
pub fn judge(usual: Duration, large: Duration) -> Result<()> {
    let allowed = MAX_GROWTH * usual.max(FLOOR);
    ensure!(
        large <= allowed,
        "{SCALE} times the size costs over {MAX_GROWTH} times the CPU time"
    );
    Ok(())
}

async fn restart_and_compare(members: &mut Members) -> Result<()> {
    members.restart().await?;
    supervise(members, members.compare_hashes()).await
}

/// Runs `work` until it ends, a member dies, or the time is up.
async fn supervise<T>(members: &Members, work: impl Future<Output = Result<T>>) -> Result<T> {
    let deadline = Instant::now() + PATIENCE;
    let outcome = tokio::select! {
        outcome = work => outcome,
        () = members.watchdog().first_death() => Err(anyhow!("a member died")),
        () = tokio::time::sleep_until(deadline.into()) => Err(anyhow!("no end after {PATIENCE:?}")),
    };
    if outcome.is_err() {
        // A call can fail before the death that caused it is seen, and other members may follow.
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    members.watchdog().check()?;
    outcome
}

#[test]
fn linear_growth_passes_and_quadratic_growth_fails() {
    let cost = Duration::from_millis;
    assert!(judge(cost(200), cost(3_000)).is_ok());
    assert!(judge(cost(200), cost(3_010)).is_err());
    assert!(judge(cost(0), cost(1_500)).is_ok());
    assert!(judge(cost(20), cost(2_000)).is_err());
}
