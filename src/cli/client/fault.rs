//! `fault`, `mark` and `reset`: for a server that runs with `--stele-faults`.
//!
//! Each member has its own rules, so `fault` calls every endpoint. `mark` and `reset` call the first
//! one that is reachable.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use clap::{Args, Subcommand};
use serde_json::json;
use tonic::{Response, Status};

use super::error::CallError;
use super::{ClientOptions, Link};
use crate::cli::failure::{EXIT_ERROR, Failure};
use crate::cli::print;
use crate::cli::print::printable_prefix;
use crate::config::parse_duration;
use crate::proto::client::faults::faults_client::FaultsClient;
use crate::proto::client::faults::{
    ClearRulesRequest, ListRulesRequest, MarkRequest, ResetRequest, Rule, RuleStatus,
};

type Faults = FaultsClient<Link>;

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum FaultTool {
    /// Adds a rule to each endpoint
    Add(RuleOptions),
    /// Lists the rules of each endpoint, and how many faults they have injected
    List(ClientOptions),
    /// Removes all rules of each endpoint
    Clear(ClientOptions),
}

#[derive(Debug, Args)]
pub(in crate::cli) struct RuleOptions {
    /// conflict, lose-reply, error, late-write, delay, lose-lease, cut-watch, compact,
    /// expire-lease, no-leader, chaos or pause-chaos
    action: String,
    /// Only calls, events and leases that have a key with this prefix
    #[arg(long)]
    prefix: Option<OsString>,
    /// Only this method, such as Put or Txn
    #[arg(long)]
    method: Option<String>,
    /// Faults to inject on each member; 0: no limit [default: no limit for conflict, lose-reply,
    /// error, late-write, delay and chaos, else 1]
    #[arg(long)]
    count: Option<u64>,
    /// Probability of a fault at each opportunity, such as 0.25 or 25% [default: 1]
    #[arg(long)]
    probability: Option<String>,
    /// Length of a delay, the longest wait of a late write [default: 1s], or the time without a
    /// leader [default: 3s]
    #[arg(long, value_parser = parse_milliseconds)]
    duration: Option<u64>,
    /// For the action error: timeout, no-leader, leader-changed, too-many-requests, no-space,
    /// compacted, lease-not-found, permission-denied or invalid-token [default: timeout]
    #[arg(long)]
    error: Option<String>,
    #[command(flatten)]
    client: ClientOptions,
}

impl FaultTool {
    /// Runs the subcommand and returns the text to print.
    pub(in crate::cli) fn run(self, is_json: bool) -> Result<String, Failure> {
        let ok = if is_json { "{}\n" } else { "OK\n" };
        match self {
            FaultTool::Add(options) => options.add().map(|()| ok.to_owned()),
            FaultTool::List(client) => {
                let list = async |mut faults: Faults| faults.list_rules(ListRulesRequest {}).await;
                let mut text = match is_json {
                    true => String::new(),
                    false => line(["ENDPOINT", "ACTION", "INJECTED", "OPTIONS"].map(String::from)),
                };
                let (responses, outcome) = at_each(client, list, |_| false);
                for (endpoint, response) in responses {
                    let rules = response.rules.into_iter();
                    text.extend(rules.map(|rule| describe(&endpoint, rule, is_json)));
                }
                print(&text);
                outcome.map(|()| String::new())
            }
            FaultTool::Clear(client) => {
                let clear =
                    async |mut faults: Faults| faults.clear_rules(ClearRulesRequest {}).await;
                at_each(client, clear, |_| false).1.map(|()| ok.to_owned())
            }
        }
    }
}

impl RuleOptions {
    fn add(self) -> Result<(), Failure> {
        let rule = Rule {
            action: self.action,
            prefix: self.prefix.unwrap_or_default().into_vec().into(),
            method: self.method.unwrap_or_default(),
            count: self.count,
            probability: self.probability.unwrap_or_default(),
            milliseconds: self.duration.unwrap_or(0),
            error: self.error.unwrap_or_default(),
        };
        let add = async |mut faults: Faults| faults.add_rule(rule.clone()).await;
        // A lease ends on all members, so only one of them needs that rule. The response has the
        // action's usual spelling.
        let ends_lease = |rule: &Rule| rule.action == "expire-lease";
        let is_enough = |added: &RuleStatus| added.rule.as_ref().is_some_and(ends_lease);
        at_each(self.client, add, is_enough).1
    }
}

pub(in crate::cli) fn mark(client: &ClientOptions, is_json: bool) -> Result<String, Failure> {
    let mark = call(client, async |mut faults| faults.mark(MarkRequest {}).await)?;
    let (revision, keys, leases) = (mark.revision, mark.keys, mark.leases);
    Ok(match is_json {
        true => format!(
            "{}\n",
            json!({"revision": revision, "keys": keys, "leases": leases})
        ),
        false => format!("Marked revision {revision}. Keys: {keys}. Leases: {leases}.\n"),
    })
}

pub(in crate::cli) fn reset(client: &ClientOptions, is_json: bool) -> Result<String, Failure> {
    let reset = call(client, async |mut faults| {
        faults.reset(ResetRequest {}).await
    })?;
    let (put, deleted) = (reset.keys_put, reset.keys_deleted);
    let (granted, revoked) = (reset.leases_granted, reset.leases_revoked);
    Ok(match is_json {
        true => {
            let totals = json!({
                "keys_put": put,
                "keys_deleted": deleted,
                "leases_granted": granted,
                "leases_revoked": revoked,
            });
            format!("{totals}\n")
        }
        false => format!(
            "Keys: {put} put, {deleted} deleted. Leases: {granted} granted, {revoked} revoked.\n"
        ),
    })
}

/// Runs `work`, and explains gRPC's error about an unknown service.
fn call<T>(
    client: &ClientOptions,
    work: impl AsyncFn(Faults) -> Result<Response<T>, Status>,
) -> Result<T, Failure> {
    let explain = |status: Status| match status.message().starts_with("unknown service") {
        true => CallError::other(
            "this server cannot inject faults; it is etcd, so use another endpoint",
        ),
        false => status.into(),
    };
    let response = client.run(async |link| work(Faults::new(link)).await.map_err(explain))?;
    Ok(response.into_inner())
}

/// Runs `work` at each endpoint in turn, also after a failure, because tests kill members. Returns
/// the results, and an error that names the endpoints that have failed. A result that
/// `is_enough` ends the calls with success.
fn at_each<T>(
    mut client: ClientOptions,
    work: impl AsyncFn(Faults) -> Result<Response<T>, Status>,
    is_enough: impl Fn(&T) -> bool,
) -> (Vec<(String, T)>, Result<(), Failure>) {
    let (mut results, mut failures) = (Vec::new(), Vec::new());
    for endpoint in std::mem::take(&mut client.endpoints) {
        client.endpoints = vec![endpoint.clone()];
        match call(&client, &work) {
            Ok(result) if is_enough(&result) => return (vec![(endpoint, result)], Ok(())),
            Ok(result) => results.push((endpoint, result)),
            Err(failure) => failures.push(format!("{endpoint}: {}", failure.text)),
        }
    }
    let failure = Failure::new(EXIT_ERROR, failures.join("\n"));
    (results, failures.is_empty().then_some(()).ok_or(failure))
}

fn describe(endpoint: &str, status: RuleStatus, is_json: bool) -> String {
    let (rule, injected) = (status.rule.unwrap_or_default(), status.injected);
    let count = rule.count.unwrap_or(0);
    if is_json {
        let object = json!({
            "endpoint": endpoint,
            "action": rule.action,
            "prefix": BASE64_STANDARD.encode(rule.prefix),
            "method": rule.method,
            "count": count,
            "probability": rule.probability,
            "milliseconds": rule.milliseconds,
            "error": rule.error,
            "injected": injected,
        });
        return format!("{object}\n");
    }
    let duration = Duration::from_millis(rule.milliseconds);
    let options = [
        (
            !rule.prefix.is_empty(),
            format!("--prefix {}", printable_prefix(&rule.prefix)),
        ),
        (!rule.method.is_empty(), format!("--method {}", rule.method)),
        (
            rule.probability != "1",
            format!("--probability {}", rule.probability),
        ),
        (!duration.is_zero(), format!("--duration {duration:?}")),
        (!rule.error.is_empty(), format!("--error {}", rule.error)),
    ];
    let options = options
        .into_iter()
        .filter_map(|(is_set, text)| is_set.then_some(text));
    let injected = match count {
        0 => injected.to_string(),
        count => format!("{injected} of {count}"),
    };
    line([
        endpoint.to_owned(),
        rule.action,
        injected,
        Vec::from_iter(options).join(" "),
    ])
}

fn line([endpoint, action, injected, options]: [String; 4]) -> String {
    format!("{endpoint:<24} {action:<13} {injected:<10} {options}")
        .trim_end()
        .to_owned()
        + "\n"
}

fn parse_milliseconds(text: &str) -> Result<u64, &'static str> {
    match parse_duration(text).map(|duration| u64::try_from(duration.as_millis())) {
        Ok(Ok(milliseconds @ 1..)) => Ok(milliseconds),
        _ => Err("expected a duration of at least 1ms, such as 250ms or 2s"),
    }
}
