//! `--explore`: runs the command with one fault after another, to find one that breaks it.
//!
//! Two runs without faults show the calls, and which parts of their keys are random (`patterns`).
//! `places` orders the faults that fit these calls. Each run has a new member, so nothing is left of
//! the last one. A failure is repeated, reduced, and told in words (`finding`, `report`).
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
use finding::{Behaviour, Finding};
use patterns::KeyPatterns;
use places::Places;
use report::{Obstacle, SearchReport};
use runs::Runner;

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
        let (options, stderr) = (&cluster.job.options, cluster.stderr);
        let mut runner =
            Runner::new(cluster, options.run_timeout.unwrap_or(FIRST_RUN_LIMIT)).await?;
        let mut plain = Vec::new();
        for is_second in [false, true] {
            let run = runner.run(&[]).await?;
            stderr.tell(format!(
                "without faults: {}, {} calls\n",
                run.verdict(),
                run.record.call_count
            ));
            self.report.mistakes.clone_from(&run.record.mistakes);
            if let Some(obstacle) = Obstacle::in_plain(&run, is_second) {
                self.report.obstacle = Some((obstacle, run.output));
                return Ok(());
            }
            plain.push(run);
        }
        let calls = &plain[1].record.calls;
        if calls.len() == MAX_KEPT_CALLS {
            stderr.tell(format!("only the first {MAX_KEPT_CALLS} calls and events get faults; a long test suits --chaos\n"));
        }
        // A client may have to wait until a lease has expired, once for each fault.
        let ttl = calls
            .iter()
            .map(|it| it.end.ttl_seconds.clamp(0, MAX_LOST_TTL_SECONDS))
            .max();
        let waits = Duration::from_secs(ttl.unwrap_or(0).unsigned_abs()) * 2 + RECOVERY_TIME;
        runner.limit = options.run_timeout.unwrap_or(plain[1].took * 3 + waits);
        let places = Places {
            patterns: KeyPatterns::learn(&plain[0].record.calls, calls),
            options,
        };
        self.report.remarks = remarks::find(calls, &options.prefix_text(), &places.patterns);
        let singles = Vec::from_iter(places.singles(calls).into_iter().map(|it| vec![it]));
        if singles.is_empty() {
            self.report.obstacle = Some((Obstacle::NoPlace, String::new()));
        }
        let pairs = self.try_all(&mut runner, &places, singles).await?;
        self.try_all(&mut runner, &places, pairs).await.map(drop)
    }

    /// Returns the pairs whose second fault hits the recovery from one of these plans.
    async fn try_all(
        &mut self,
        runner: &mut Runner<'_, '_>,
        places: &Places<'_>,
        plans: Vec<Vec<FaultPlace>>,
    ) -> Result<Vec<Vec<FaultPlace>>, Failure> {
        let (options, mut pairs) = (places.options, Vec::new());
        let max_runs = options.runs.unwrap_or(DEFAULT_RUNS) as usize;
        let total = max_runs.min(self.report.runs + plans.len());
        self.report.untried += plans.len();
        for mut plan in plans {
            let is_bug = |it: &Finding| it.is_confirmed() && it.behaviour < Behaviour::GaveUp;
            if self.report.runs == total
                || (!options.keep_going && self.report.findings.iter().any(is_bug))
            {
                break;
            }
            let mut run = runner.run(&plan).await?;
            // A key with the time in it can have been the same in the first two runs.
            if run.has_passed() && run.record.hits.is_empty() {
                let patterns = places.patterns.narrowed(&run.record.calls);
                let widen = |it: &FaultPlace| FaultPlace {
                    pattern: patterns.of(&it.pattern),
                    ..it.clone()
                };
                plan = plan.iter().map(widen).collect();
                run = runner.run(&plan).await?;
            }
            (self.report.runs, self.report.untried) =
                (self.report.runs + 1, self.report.untried - 1);
            let (number, text) = (self.report.runs, plan_text(&plan));
            let has_missed = !run.record.missed(&plan).is_empty();
            let remark = if has_missed {
                ", but a fault did not hit"
            } else {
                ""
            };
            let finding = (!run.has_passed()).then(|| Finding::of(&plan, &run, (number, total)));
            let has_given_up = finding.as_ref().is_some_and(Finding::has_given_up);
            let is_allowed = has_given_up && options.allow_give_up;
            let verdict = if is_allowed {
                "gave up".to_owned()
            } else {
                run.verdict()
            };
            runner.tell(format!(
                "run {number} of {total}: {text} {verdict}{remark}\n"
            ));
            if has_missed {
                self.report.missed.push(text);
            }
            if is_allowed {
                self.report.gave_up.extend(finding);
            } else if let Some(finding) = finding {
                self.examine(runner, finding).await?;
            } else if let ([first], Some(call)) = (&plan[..], run.record.hits.get(&0)) {
                let seconds = places.after(&run.record.calls, *call).into_iter();
                pairs.extend(
                    seconds
                        .map(|second| vec![first.clone(), second])
                        .enumerate(),
                );
            }
        }
        pairs.sort_by_key(|(rank, _)| *rank);
        Ok(pairs.into_iter().map(|(_, pair)| pair).collect())
    }

    /// Reduces and confirms a failure. It is in the report from the beginning, in case of Ctrl-C.
    async fn examine(
        &mut self,
        runner: &mut Runner<'_, '_>,
        finding: Finding,
    ) -> Result<(), Failure> {
        self.report.findings.push(finding);
        let finding = self.report.findings.last_mut().expect("it was just added");
        // The first fault of a pair has already passed alone.
        if let [_, second] = &finding.plan[..] {
            let shorter = [second.clone()];
            let run = runner.run(&shorter).await?;
            let reduced = Finding::of(&shorter, &run, finding.number);
            // A client that gives up at the second fault alone says nothing about the pair.
            let is_milder = reduced.has_given_up() && !finding.has_given_up();
            if !run.has_passed() && !run.record.hits.is_empty() && !is_milder {
                *finding = reduced;
            }
        }
        for _ in 0..CONFIRMATIONS {
            let again = runner.run(&finding.plan).await?;
            runner.tell(format!("  again: {}\n", again.verdict()));
            finding.tries += 1;
            finding.failures += u32::from(!again.has_passed());
            // A hang is slow to repeat, and giving up does not end the search.
            if finding.behaviour != Behaviour::WentOn {
                break;
            }
        }
        Ok(())
    }

    /// Returns the exit code.
    pub(super) fn print(mut self, job: &Job, is_interrupted: bool) -> Result<u8, Failure> {
        let report = &mut self.report;
        report.is_interrupted = is_interrupted;
        report
            .findings
            .sort_by_key(|it| (it.behaviour, !it.is_confirmed()));
        let text = if job.json {
            report.json(&job.options)
        } else {
            report.text(&job.options)
        };
        write_stdout(escape_controls(&text).as_bytes())?;
        Ok(if report.has_passed() { 0 } else { EXIT_ERROR })
    }
}
