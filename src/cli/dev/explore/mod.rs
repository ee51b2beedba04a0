//! `--explore`: runs the command with one fault after another, to find one that breaks it.
//!
//! Two runs without faults show the calls, and which parts of their keys are random (`patterns`).
//! `places` orders the faults that fit these calls. Each run has a new member, so nothing is left of
//! the last one. A failure is repeated, reduced, and described (`finding`, `report`).
//! `remarks` names risky calls that no fault can expose.

mod finding;
mod patterns;
mod places;
mod remarks;
mod report;
mod runs;

use std::time::Duration;

use super::cluster::{DevCluster, plan_text};
use super::options::Job;
use super::record::MAX_KEPT_CALLS;
use crate::api::rpc::faults::MAX_LOST_TTL_SECONDS;
use crate::api::rpc::faults::place::FaultPlace;
use crate::cli::failure::{EXIT_ERROR, Failure};
use crate::cli::write_stdout;
use crate::logging::escape_controls;
use finding::{Behaviour, Finding, RunNumber};
use patterns::KeyPatterns;
use places::Places;
use report::{Obstacle, SearchReport};
use runs::{CommandRun, Runner};

const DEFAULT_RUNS: u32 = 100;

/// The first run may have to compile the tests.
const FIRST_RUN_LIMIT: Duration = Duration::from_secs(300);

/// A run with a fault may need this much more time, for the client's retries.
const RECOVERY_TIME: Duration = Duration::from_secs(20);

/// A failure counts as confirmed if this many more runs all fail.
const CONFIRMATIONS: u32 = 2;

#[derive(Default)]
pub(super) struct Search {
    report: SearchReport,
}

impl Search {
    pub(super) async fn run(&mut self, cluster: &mut DevCluster<'_>) -> Result<(), Failure> {
        let options = &cluster.job.options;
        let stderr = cluster.stderr;
        let first_limit = options.run_timeout.unwrap_or(FIRST_RUN_LIMIT);
        let mut runner = Runner::new(cluster, first_limit).await?;

        let mut baselines = Vec::new();
        for is_second in [false, true] {
            let run = runner.run(&[]).await?;
            stderr.print(format!(
                "without faults: {}, {} calls\n",
                run.verdict(),
                run.record.call_count
            ));
            self.report.mistakes.clone_from(&run.record.mistakes);
            if let Some(obstacle) = Obstacle::in_baseline(&run, is_second) {
                self.report.obstacle = Some((obstacle, run.output));
                return Ok(());
            }
            baselines.push(run);
        }
        let calls = &baselines[1].record.calls;
        if calls.len() == MAX_KEPT_CALLS {
            stderr.print(format!("only the first {MAX_KEPT_CALLS} calls and events get faults; a long test suits --chaos\n"));
        }
        runner.limit = options.run_timeout.unwrap_or(time_limit(&baselines[1]));

        let places = Places {
            patterns: KeyPatterns::learn(&baselines[0].record.calls, calls),
            options,
        };
        self.report.remarks = remarks::find(calls, &options.prefix_text(), &places.patterns);
        let singles: Vec<_> = places
            .singles(calls)
            .into_iter()
            .map(|place| vec![place])
            .collect();
        if singles.is_empty() {
            self.report.obstacle = Some((Obstacle::NoPlace, String::new()));
        }
        let pairs = self.try_all(&mut runner, &places, singles).await?;
        self.try_all(&mut runner, &places, pairs).await.map(drop)
    }

    /// Runs the command with each plan. Returns the plans to try next: pairs of faults, of which
    /// the second hits the client's recovery from the first.
    async fn try_all(
        &mut self,
        runner: &mut Runner<'_, '_>,
        places: &Places<'_>,
        plans: Vec<Vec<FaultPlace>>,
    ) -> Result<Vec<Vec<FaultPlace>>, Failure> {
        let options = places.options;
        let max_runs = options.runs.unwrap_or(DEFAULT_RUNS) as usize;
        let total = max_runs.min(self.report.runs + plans.len());
        self.report.untried += plans.len();

        let mut pairs = Vec::new();
        for mut plan in plans {
            let has_found_bug = self.report.findings.iter().any(Finding::is_bug);
            if self.report.runs == total || (has_found_bug && !options.keep_going) {
                break;
            }

            let run = run_or_widen(runner, places, &mut plan).await?;
            self.report.runs += 1;
            self.report.untried -= 1;

            let number = self.report.runs;
            let text = plan_text(&plan);
            let has_missed = !run.record.missed(&plan).is_empty();
            let suffix = if has_missed {
                ", but a fault did not hit"
            } else {
                ""
            };
            let run_number = RunNumber { number, total };
            let finding = (!run.has_passed())
                .then(|| Finding::of(&plan, &run, run_number, &options.prefix_text()));
            let has_given_up = finding.as_ref().is_some_and(Finding::has_given_up);
            let is_allowed = has_given_up && options.allow_give_up;
            let verdict = if is_allowed {
                "gave up".to_owned()
            } else {
                run.verdict()
            };
            runner.print(format!(
                "run {number} of {total}: {text} {verdict}{suffix}\n"
            ));

            if has_missed {
                self.report.missed.push(text);
            }
            if is_allowed {
                self.report.gave_up.extend(finding);
            } else if let Some(finding) = finding {
                self.examine(runner, finding, &options.prefix_text())
                    .await?;
            } else if let [first] = &plan[..]
                && let Some(call) = run.record.hits.get(&0)
            {
                let second_faults = places.after(&run.record.calls, *call);
                for (rank, second) in second_faults.into_iter().enumerate() {
                    pairs.push((rank, vec![first.clone(), second]));
                }
            }
        }

        // Each first fault gets one pair before any gets another.
        pairs.sort_by_key(|(rank, _)| *rank);
        Ok(pairs.into_iter().map(|(_, pair)| pair).collect())
    }

    /// Reduces and confirms a failure. It is in the report from the beginning, in case of Ctrl-C.
    async fn examine(
        &mut self,
        runner: &mut Runner<'_, '_>,
        finding: Finding,
        prefix: &str,
    ) -> Result<(), Failure> {
        self.report.findings.push(finding);
        let finding = self.report.findings.last_mut().expect("it was just added");
        // The first fault of a pair has already passed alone.
        if let [_, second] = &finding.plan[..] {
            let shorter = [second.clone()];
            let run = runner.run(&shorter).await?;
            let reduced = Finding::of(&shorter, &run, finding.run, prefix);
            // A client that gives up at the second fault alone says nothing about the pair.
            let is_milder = reduced.has_given_up() && !finding.has_given_up();
            if !run.has_passed() && !run.record.hits.is_empty() && !is_milder {
                *finding = reduced;
            }
        }
        for _ in 0..CONFIRMATIONS {
            let again = runner.run(&finding.plan).await?;
            runner.print(format!("  again: {}\n", again.verdict()));
            finding.tries += 1;
            if !again.has_passed() {
                finding.failures += 1;
            }
            // A hang is slow to repeat, and giving up does not end the search.
            if finding.behaviour != Behaviour::WentOn {
                break;
            }
        }
        Ok(())
    }

    /// Prints the report, and returns the exit code.
    pub(super) fn print(mut self, job: &Job, is_interrupted: bool) -> Result<u8, Failure> {
        let report = &mut self.report;
        report.is_interrupted = is_interrupted;
        report
            .findings
            .sort_by_key(|finding| (finding.behaviour, !finding.is_confirmed()));
        let text = if job.json {
            report.json(&job.options)
        } else {
            report.text(&job.options)
        };
        write_stdout(escape_controls(&text).as_bytes())?;
        Ok(if report.has_passed() { 0 } else { EXIT_ERROR })
    }
}

/// Returns the time after which a run with faults counts as hung, given a run without faults.
fn time_limit(baseline: &CommandRun) -> Duration {
    let calls = baseline.record.calls.iter();
    let ttls = calls.map(|call| call.end.ttl_seconds.clamp(0, MAX_LOST_TTL_SECONDS));
    let longest_ttl = Duration::from_secs(ttls.max().unwrap_or(0).unsigned_abs());
    // A client may have to wait until a lease has expired, once for each fault.
    baseline.took * 3 + longest_ttl * 2 + RECOVERY_TIME
}

/// Runs the command with `plan`. If it passes and no fault hits, widens the plan's key patterns and
/// runs it again: a key that contains the time can have been the same in the first two runs.
async fn run_or_widen(
    runner: &mut Runner<'_, '_>,
    places: &Places<'_>,
    plan: &mut [FaultPlace],
) -> Result<CommandRun, Failure> {
    let run = runner.run(plan).await?;
    if !run.has_passed() || !run.record.hits.is_empty() {
        return Ok(run);
    }

    let patterns = places.patterns.narrowed(&run.record.calls);
    for place in &mut *plan {
        place.pattern = patterns.of(&place.pattern);
    }
    runner.run(plan).await
}
