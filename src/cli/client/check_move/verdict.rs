//! Turns the facts of `check move` into lines of pass, warn and fail. It does no I/O.
//!
//! A check fails if the move would stop or lose data. Anything that could not be checked is a
//! warning. Each warning and each failure ends with its remedy.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::facts::{LocalFacts, MemberFacts, MoveFacts, OptionFacts, PeerFault, TrialFault, V2Api};
use crate::cli::print::rounded_bytes;
use crate::state::machine::release::{Compatibility, LOWEST_SAFE, Release};
use crate::state::storage::MIN_FREE_BYTES;

/// A store that takes more than this share of its quota gets a warning.
const NEARLY_FULL_PERCENT: u64 = 80;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Grade {
    Pass,
    Warn,
    Fail,
}

#[derive(Debug)]
pub(super) struct CheckLine {
    pub(super) grade: Grade,
    pub(super) topic: &'static str,
    text: String,
}

impl fmt::Display for CheckLine {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let grade = match self.grade {
            Grade::Pass => "pass",
            Grade::Warn => "warn",
            Grade::Fail => "fail",
        };
        write!(out, "{grade}  {:<8} {}", self.topic, self.text)
    }
}

/// The lines of one topic.
#[derive(Default)]
struct TopicLines(Vec<(Grade, String)>);

impl TopicLines {
    fn pass(&mut self, text: impl Into<String>) {
        self.0.push((Grade::Pass, text.into()));
    }

    fn warn(&mut self, text: &str, remedy: &str) {
        self.0.push((Grade::Warn, format!("{text}. {remedy}.")));
    }

    fn fail(&mut self, text: &str, remedy: &str) {
        self.0.push((Grade::Fail, format!("{text}. {remedy}.")));
    }

    /// Groups the members' names by a fact, and warns about the members for which it is unknown.
    fn known<'f, T: Ord>(
        &mut self,
        facts: &'f MoveFacts,
        fact: impl Fn(&'f MemberFacts) -> Result<T, &'f String>,
        remedy: &str,
    ) -> Vec<(T, String)> {
        let mut groups: BTreeMap<_, BTreeSet<&str>> = BTreeMap::new();
        for member in &facts.cluster.members {
            groups.entry(fact(member)).or_default().insert(&member.name);
        }
        let mut known = Vec::new();
        for (value, names) in groups {
            let names = Vec::from_iter(names).join(", ");
            match value {
                Ok(value) => known.push((value, names)),
                Err(reason) => self.warn(&format!("not checked for {names}: {reason}"), remedy),
            }
        }
        known
    }
}

pub(super) fn judge(facts: &MoveFacts) -> Vec<CheckLine> {
    type Rule = fn(&MoveFacts, &mut TopicLines);
    let rules: [(&str, Rule); 10] = [
        ("release", releases),
        ("hash", hashes),
        ("alarms", alarms),
        ("quota", quota),
        ("v2 API", v2_api),
        ("clients", clients),
        ("options", options),
        ("peers", peers),
        ("disk", disks),
        ("backups", backups),
    ];
    let mut all = Vec::new();
    for (topic, rule) in rules {
        let mut lines = TopicLines::default();
        rule(facts, &mut lines);
        let line = |(grade, text)| CheckLine { grade, topic, text };
        all.extend(lines.0.into_iter().map(line));
    }
    all
}

fn releases(facts: &MoveFacts, lines: &mut TopicLines) {
    let remedy = "Run `etcd --version` there, or make its client URL reachable";
    for (text, names) in lines.known(facts, |member| member.release.as_ref(), remedy) {
        let found = format!("{text} on {names}");
        let Some(release) = Release::parse(text) else {
            lines.warn(&format!("{found} is not a known release"), remedy);
            continue;
        };
        let is_single = facts.cluster.members.len() == 1;
        let crashes = format!("{found} crashes if stele is in its cluster");
        match release.compatibility(false) {
            Compatibility::Safe => lines.pass(format!("{found} can share a cluster with stele")),
            Compatibility::AppliesDifferently { lowest_safe } => lines.warn(
                &format!(
                    "{found} can share a cluster with stele, but applies these requests \
                     differently from stele and etcd {lowest_safe}: {}",
                    release.differing_requests()
                ),
                "Avoid them while the cluster has both kinds of members; Kubernetes sends none",
            ),
            Compatibility::Harmed if is_single => lines.warn(
                &crashes,
                "Convert this single member in place; do not add a stele member to its cluster",
            ),
            Compatibility::Harmed => lines.fail(
                &crashes,
                &format!(
                    "Upgrade etcd to {} or later first, or stop etcd on all members before you \
                     start stele on any",
                    LOWEST_SAFE[0]
                ),
            ),
        }
    }
}

fn hashes(facts: &MoveFacts, lines: &mut TopicLines) {
    const STAY: &str = "Stay with etcd, and report this to stele's developers";
    let trial = match &facts.cluster.trial {
        Ok(trial) => trial,
        Err(TrialFault::Refused(reason)) => {
            return lines.fail(&format!("stele cannot import a snapshot: {reason}"), STAY);
        }
        Err(TrialFault::NotTried(reason)) => {
            let remedy =
                "Check again with --user root if auth is on, and with enough room in TMPDIR";
            return lines.warn(&format!("no snapshot was imported: {reason}"), remedy);
        }
    };
    let remedy = "Check again, or compare the members with `stele check cluster`";
    let groups = lines.known(facts, |member| member.hash.as_ref(), remedy);
    let is_confirmed = groups.iter().any(|(hash, _)| **hash == trial.hash);
    let (own, revision) = (trial.hash, trial.revision);
    for (&hash, names) in groups {
        let differs = format!("{hash} on {names}, but {own} in stele, at revision {revision}");
        if hash == own {
            lines.pass(format!(
                "stele computes the same hash as {names} at revision {revision}"
            ));
        } else if is_confirmed {
            let remedy = "The members differ from each other; see how with `stele check \
                cluster`, and replace the damaged member first";
            lines.fail(&differs, remedy);
        } else {
            lines.fail(&differs, STAY);
        }
    }
}

fn alarms(facts: &MoveFacts, lines: &mut TopicLines) {
    let alarms = match &facts.cluster.alarms {
        Ok(alarms) if alarms.is_empty() => return lines.pass("none is active"),
        Ok(alarms) => BTreeSet::from_iter(alarms),
        Err(reason) => {
            return lines.warn(
                &format!("not checked: {reason}"),
                "Run `etcdctl alarm list`",
            );
        }
    };
    for alarm in alarms {
        let repair = match alarm.as_str() {
            "NOSPACE" => "Compact and defragment, or raise the quota",
            _ => "Replace the damaged member",
        };
        let remedy = format!("{repair}, then run `etcdctl alarm disarm`");
        lines.fail(
            &format!("{alarm} is active, and would stay active"),
            &remedy,
        );
    }
}

fn quota(facts: &MoveFacts, lines: &mut TopicLines) {
    const REMEDY: &str = "Raise --quota-backend-bytes, or delete keys and compact";
    const BY_HAND: &str =
        "Compare the size in `etcdctl endpoint status` with --quota-backend-bytes";
    let Ok(trial) = &facts.cluster.trial else {
        return lines.warn("not checked, because no snapshot was imported", BY_HAND);
    };
    let running = lines.known(facts, |member| member.quota_bytes.as_ref(), BY_HAND);
    let planned = facts
        .local
        .iter()
        .flatten()
        .filter_map(|local| match local.options {
            OptionFacts::Accepted { quota_bytes, .. } => Some(quota_bytes),
            OptionFacts::Refused(_) | OptionFacts::Unknown(_) => None,
        });
    let Some(quota_bytes) = running
        .iter()
        .map(|(bytes, _)| **bytes)
        .chain(planned)
        .min()
    else {
        return;
    };
    let size = rounded_bytes(trial.counted_bytes);
    let text = match quota_bytes {
        u64::MAX => format!("the imported data counts as {size}, and there is no quota"),
        _ => format!(
            "the imported data counts as {size} of {}",
            rounded_bytes(quota_bytes)
        ),
    };
    if trial.counted_bytes >= quota_bytes {
        lines.fail(&text, REMEDY);
    } else if trial.counted_bytes > quota_bytes / 100 * NEARLY_FULL_PERCENT {
        lines.warn(&text, REMEDY);
    } else {
        lines.pass(text);
    }
}

fn v2_api(facts: &MoveFacts, lines: &mut TopicLines) {
    let remedy =
        "Look for keys with `ETCDCTL_API=2 etcdctl ls`, because stele does not import them";
    for (api, names) in lines.known(facts, |member| member.v2_api.as_ref(), remedy) {
        match api {
            V2Api::Off => lines.pass(format!("off on {names}, so no client uses it")),
            V2Api::WithoutKeys => lines.warn(
                &format!("on, without visible keys, on {names}; stele does not serve it"),
                "Make sure that no client needs it",
            ),
            V2Api::WithKeys => lines.fail(
                &format!("has keys on {names}; stele neither imports nor serves them"),
                "Move their clients to the v3 API, then delete the keys",
            ),
        }
    }
}

fn clients(facts: &MoveFacts, lines: &mut TopicLines) {
    let mut members = facts.cluster.members.iter();
    if members.any(|member| member.has_open_member_list) {
        lines.warn(
            "auth is on, and MemberList works without a login; stele requires one, as etcd 3.7 does",
            "Upgrade clients that list the members before they log in, such as Patroni 4.0.6",
        );
    }
}

/// Returns the members on this machine, and warns about the others.
fn local_members<'f>(facts: &'f MoveFacts, lines: &mut TopicLines) -> &'f [LocalFacts] {
    const REMEDY: &str =
        "Run this check on the member's machine as root, or pass etcd's flags after `--`";
    let local = match &facts.local {
        Ok(local) => local,
        Err(reason) => {
            lines.warn(&format!("not checked: {reason}"), REMEDY);
            return &[];
        }
    };
    let members = &facts.cluster.members;
    if local.len() < members.len() {
        let is_local = |name: &&str| local.iter().any(|local| local.name == *name);
        let names = members.iter().map(|member| member.name.as_str());
        let missing = BTreeSet::from_iter(names.filter(|name| !is_local(name)));
        let whom = match missing.len() + local.len() == members.len() {
            true => Vec::from_iter(missing).join(", "),
            // The flags were given, and may be those of any member.
            false => "the other members".to_owned(),
        };
        lines.warn(&format!("not checked for {whom}"), REMEDY);
    }
    local
}

fn options(facts: &MoveFacts, lines: &mut TopicLines) {
    for LocalFacts { name, options, .. } in local_members(facts, lines) {
        match options {
            OptionFacts::Accepted { notices, .. } if notices.is_empty() => {
                lines.pass(format!("stele accepts the options of {name}"));
            }
            OptionFacts::Accepted { notices, .. } => lines.warn(
                &format!(
                    "stele accepts the options of {name}, but logs: {}",
                    notices.join("; ").trim_end_matches('.')
                ),
                "Make sure that you do not depend on them",
            ),
            OptionFacts::Refused(reason) => lines.fail(
                &format!("stele refuses the options of {name}: {reason}"),
                "Change or remove that option, and check again",
            ),
            OptionFacts::Unknown(reason) => lines.warn(
                &format!("not fully checked for {name}: {reason}"),
                "Run this check where the member runs, with etcd's flags after `--`",
            ),
        }
    }
}

fn peers(facts: &MoveFacts, lines: &mut TopicLines) {
    for member in &facts.cluster.members {
        if member.is_missing_voter {
            lines.fail(
                &format!(
                    "the voter {} does not answer, and no member hears from it, so \
                     stopping another member may lose the quorum",
                    member.name
                ),
                "Start or remove it first. If it runs, add its client URL to --endpoints",
            );
        }
    }

    for LocalFacts { name, peers, .. } in local_members(facts, lines) {
        match peers {
            Ok(faults) if faults.is_empty() => {
                lines.pass(format!("stele can connect {name} with its peers"));
            }
            Ok(faults) => {
                for fault in faults {
                    peer_fault(name, fault, facts.cluster.members.len() == 1, lines);
                }
            }
            Err(reason) => lines.warn(
                &format!("not checked for {name}: {reason}"),
                "Run this check where stele will run, with etcd's flags after `--`",
            ),
        }
    }
}

fn peer_fault(name: &str, fault: &PeerFault, is_alone: bool, lines: &mut TopicLines) {
    let (text, remedy, is_failure) = match fault {
        PeerFault::OwnCertificate(cause) => (
            format!("{name}: a stele peer would refuse this member's certificate: {cause}"),
            "Replace it, or add its CA to this member's CA file",
            !is_alone,
        ),
        PeerFault::OwnIssuerUnknown => (
            format!("{name}: its CAs lack its own issuer, so its chain was not verified"),
            "Run this check for every other member too, which dials this one",
            false,
        ),
        PeerFault::OwnHost(host) => (
            format!("{name}: stele refuses {host:?} as a TLS server name, which etcd would send"),
            "Change the peer URL, or stop etcd on all members before you start stele on any",
            !is_alone,
        ),
        PeerFault::Dial {
            url,
            cause,
            is_certain,
        } => (
            format!("{name} cannot dial {url}: {cause}"),
            match is_certain {
                true => "Correct the certificates, the URL or the network",
                false => "Check again in the member's network, while the peer runs",
            },
            *is_certain,
        ),
    };
    match is_failure {
        true => lines.fail(&text, remedy),
        false => lines.warn(&text, remedy),
    }
}

fn disks(facts: &MoveFacts, lines: &mut TopicLines) {
    for LocalFacts { name, disk, .. } in local_members(facts, lines) {
        let disk = match disk {
            Ok(disk) => disk,
            Err(reason) => {
                let remedy = "Make sure that twice the size of member/snap/db is free there";
                lines.warn(&format!("not checked for {name}: {reason}"), remedy);
                continue;
            }
        };
        // An import writes at least the files of the trial, and at most twice etcd's database.
        let trial_bytes = facts
            .cluster
            .trial
            .as_ref()
            .map_or(0, |trial| trial.file_bytes);
        let least_bytes = trial_bytes + MIN_FREE_BYTES;
        let most_bytes = trial_bytes.max(2 * disk.database_bytes) + MIN_FREE_BYTES;
        let [free, most] = [disk.free_bytes, most_bytes].map(rounded_bytes);
        let text = format!("{name} has {free} free, and the import needs up to {most}");
        let remedy = "Make room on the disk of its data directory";
        match disk.free_bytes {
            free_bytes if free_bytes < least_bytes => lines.fail(&text, remedy),
            free_bytes if free_bytes < most_bytes => lines.warn(&text, remedy),
            _ => lines.pass(text),
        }
    }
}

fn backups(_: &MoveFacts, lines: &mut TopicLines) {
    lines.warn(
        "after the move, a copy of member/snap/db is no backup",
        "Change any job that copies that file to `etcdctl snapshot save`",
    );
}
