//! The result of a search, as text and as JSON.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;

use serde::Serialize;
use serde_json::json;

use super::finding::{Behaviour, Finding, RunNumber};
use super::remarks::Remark;
use super::runs::CommandRun;
use crate::cli::dev::cluster::plan_text;
use crate::cli::dev::options::DevOptions;
use crate::cli::dev::record::mistake_lines;
use crate::logging::is_control_or_direction;

/// The text shows this many runs in which the client gave up, faults that missed, and keys of a remark.
const MAX_SHOWN: usize = 3;

/// Why there was no search.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Obstacle {
    FailsWithoutFaults,
    HangsWithoutFaults,
    NeverConnects,
    NotRepeatable,
    NoPlace,
}

impl Obstacle {
    /// Checks whether a run without faults rules out a search.
    pub(super) fn in_baseline(run: &CommandRun, is_second: bool) -> Option<Obstacle> {
        Some(match (run.code, run.record.call_count) {
            (Some(0), 1..) => return None,
            _ if is_second => Obstacle::NotRepeatable,
            (None, _) => Obstacle::HangsWithoutFaults,
            (Some(0), _) => Obstacle::NeverConnects,
            (Some(_), _) => Obstacle::FailsWithoutFaults,
        })
    }

    fn text(self) -> &'static str {
        match self {
            Obstacle::FailsWithoutFaults => {
                "The command fails without any fault. Make it pass under plain `stele dev` first."
            }
            Obstacle::HangsWithoutFaults => {
                "The command hangs without any fault. Check that it connects to $ETCD_ENDPOINTS, or raise --run-timeout."
            }
            Obstacle::NeverConnects => {
                "The command passes, but never calls the server. Let it connect to $ETCD_ENDPOINTS."
            }
            Obstacle::NotRepeatable => {
                "The command passed once, but not a second time with calls and without faults. Let it keep no state and cache no result, and look for a race in it."
            }
            Obstacle::NoPlace => {
                "No fault fits any call of the command. Check --prefix and --actions."
            }
        }
    }
}

#[derive(Default)]
pub(super) struct SearchReport {
    /// Why there was no search, and the command's output.
    pub(super) obstacle: Option<(Obstacle, String)>,
    pub(super) is_interrupted: bool,
    pub(super) runs: usize,
    pub(super) untried: usize,
    /// The plans of which a fault did not hit.
    pub(super) missed: Vec<String>,
    pub(super) findings: Vec<Finding>,
    /// With `--allow-give-up`, the runs in which the client gave up. They do not count as failed.
    pub(super) gave_up: Vec<Finding>,
    pub(super) remarks: Vec<Remark>,
    /// The likely mistakes in the requests of a run without faults.
    pub(super) mistakes: BTreeSet<String>,
}

impl SearchReport {
    /// A search in which no fault has hit proves nothing.
    pub(super) fn has_passed(&self) -> bool {
        !self.is_interrupted && self.findings.is_empty() && self.missed.len() < self.runs
    }

    pub(super) fn text(&self, options: &DevOptions) -> String {
        if let Some((obstacle, output)) = &self.obstacle {
            return format!(
                "{}\n{}{}",
                obstacle.text(),
                indented(output),
                self.warnings()
            );
        }

        let mut text = String::new();
        let mut gave_up = 0;
        for (position, finding) in self.findings.iter().enumerate() {
            if finding.has_given_up() {
                gave_up += 1;
            }
            if !finding.has_given_up() || gave_up <= MAX_SHOWN {
                text += &describe(finding, options);
            }
            if !finding.has_given_up() || position == 0 {
                text += &indented(&finding.output);
            }
        }
        let warnings = self.warnings();
        if !warnings.is_empty() {
            text += &format!("\n{warnings}");
        }
        text + &self.totals(gave_up)
    }

    /// The last paragraph of the text. `gave_up` counts the failed runs in which the client gave up.
    fn totals(&self, gave_up: usize) -> String {
        let mut text = format!("\n{} of {} runs failed.", self.findings.len(), self.runs);
        if self.is_interrupted {
            text += " The search was interrupted.";
        }
        if gave_up > 0 {
            text += &format!(
                " In {gave_up}, the client seems to have given up; --prefix and --actions keep fixtures out, and --allow-give-up lets such runs pass."
            );
        }
        if !self.gave_up.is_empty() {
            let plans: Vec<String> = self
                .gave_up
                .iter()
                .map(|run| plan_text(&run.plan))
                .collect();
            text += &format!(
                "\nIn {} runs the client gave up, which is allowed: {}",
                self.gave_up.len(),
                first_few(&plans)
            );
        }
        if self.untried > 0 {
            text += &format!(
                "\nNot tried: {} faults and pairs; see --runs and --keep-going.",
                self.untried
            );
        }
        if let count @ 1.. = self.missed.len() {
            let shown = self.missed[..count.min(MAX_SHOWN)].join(" ");
            text += &format!(
                "\nIn {count} runs a fault did not hit, because the calls differed: {shown}"
            );
        }
        text + "\n"
    }

    /// Lists the mistakes and risky calls, which a passing test can hide.
    fn warnings(&self) -> String {
        let mut text = mistake_lines(&self.mistakes);
        for of_kind in self.remarks.chunk_by(|left, right| left.kind == right.kind) {
            let keys: Vec<String> = of_kind.iter().map(|remark| remark.key.clone()).collect();
            text += &of_kind[0].kind.text(&first_few(&keys));
            text += "\n";
        }
        text
    }

    pub(super) fn json(&self, options: &DevOptions) -> String {
        let of_finding = |finding: &Finding| {
            json!({
                "run": finding.run.number,
                "kind": finding.behaviour,
                "faults": plan_text(&finding.plan),
                "story": finding.story(),
                "connection": finding.connection,
                "next_calls": finding.next_calls,
                "same_connection": finding.is_same_connection,
                "confirmed": finding.is_confirmed(),
                "replay": replay(finding, options),
                "output": finding.output,
            })
        };
        let of_obstacle = |(obstacle, output): &(Obstacle, String)| {
            json!({
                "kind": obstacle,
                "story": obstacle.text(),
                "output": output,
            })
        };
        let gave_up: Vec<_> = self.gave_up.iter().map(of_finding).collect();
        let failures: Vec<_> = self.findings.iter().map(of_finding).collect();
        let object = json!({
            "passed": self.has_passed(),
            "obstacle": self.obstacle.as_ref().map(of_obstacle),
            "interrupted": self.is_interrupted,
            "runs": self.runs,
            "untried": self.untried,
            "missed": self.missed,
            "gave_up": gave_up,
            "remarks": self.remarks,
            "mistakes": self.mistakes,
            "failures": failures,
        });
        format!("{object}\n")
    }
}

fn describe(finding: &Finding, options: &DevOptions) -> String {
    let RunNumber { number, total } = finding.run;
    let verb = if finding.behaviour == Behaviour::Hung {
        "hung"
    } else {
        "failed"
    };
    let mut text = format!("\nrun {number} of {total} {verb}. {}\n", finding.story());
    if finding.behaviour == Behaviour::GaveUp {
        text += "The client seems to have given up: it did no more work in that key's folder.\n";
    }
    if !finding.next_calls.is_empty() {
        let heading = if finding.is_same_connection {
            "The client's next calls"
        } else {
            "The next calls, on other connections"
        };
        text += &format!("{heading}: {}\n", finding.next_calls.join(", "));
    }
    if finding.failures < finding.tries {
        text += &format!(
            "It failed in {} of {} tries, so it depends on timing too.\n",
            finding.failures, finding.tries
        );
    }
    text + &format!("Again: {}\n", replay(finding, options))
}

fn first_few(items: &[String]) -> String {
    match items.split_at_checked(MAX_SHOWN) {
        Some((shown, rest @ [_, ..])) => format!("{} and {} more", shown.join(" "), rest.len()),
        _ => items.join(" "),
    }
}

fn indented(output: &str) -> String {
    output
        .lines()
        .flat_map(|line| ["  | ", line, "\n"])
        .collect()
}

fn replay(finding: &Finding, options: &DevOptions) -> String {
    let mut words = options.cluster_args();
    if !finding.plan.is_empty() {
        words.extend(["--replay", &plan_text(&finding.plan)].map(OsString::from));
    }
    words.push("--".into());
    let quoted: Vec<String> = words
        .iter()
        .chain(&options.command)
        .map(|word| shell_word(word))
        .collect();
    format!("stele dev {}", quoted.join(" "))
}

/// Quotes a word for a shell. The result has no control characters, so it is safe on a terminal too.
fn shell_word(word: &OsStr) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-:,%=+@".contains(&byte);
    match word
        .to_str()
        .filter(|text| !text.contains(is_control_or_direction))
    {
        Some(text) if !text.is_empty() && text.bytes().all(is_plain) => text.to_owned(),
        Some(text) => format!("'{}'", text.replace('\'', r"'\''")),
        // A shell that lacks this form still sees one quoted word.
        None => format!(
            "$'{}'",
            word.as_bytes()
                .escape_ascii()
                .to_string()
                .replace(r"\'", r"\x27")
        ),
    }
}
