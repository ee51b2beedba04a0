//! The tables of `top --hot` and `top --conflicts`.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde_json::{Value, json};
use tonic::{Code, Status};

use crate::cli::print::{printable, rounded_bytes};
use crate::proto::client::contention::{Conflict, ConflictsResponse, HotKey, HotKeysResponse};
use crate::proto::client::etcdserverpb::ResponseHeader;

/// One response, in both output formats.
pub(super) struct ContentionTable {
    pub(super) text: String,
    pub(super) json: Value,
}

impl ContentionTable {
    pub(super) fn of_hot_keys(response: &HotKeysResponse) -> ContentionTable {
        let member_id = member_id(response.header.as_ref());
        let mut text = format!("The last minute, for calls to member {member_id:x} only\n");
        let mut json = json!({"member_id": member_id});
        for (field, title, keys) in [
            ("by_writes", "WRITES", &response.by_writes),
            ("by_bytes", "BYTES", &response.by_bytes),
            (
                "by_failed_compares",
                "FAILED COMPARES",
                &response.by_failed_compares,
            ),
        ] {
            text += &format!("\n{title:>15}  KEY\n");
            for hot in keys {
                let amount = match field {
                    "by_bytes" => rounded_bytes(hot.amount),
                    _ => hot.amount.to_string(),
                };
                text += &format!("{amount:>15}  {}\n", name(&hot.key, hot.is_truncated));
            }
            json[field] = keys.iter().map(hot_key_json).collect();
        }
        ContentionTable { text, json }
    }

    pub(super) fn of_conflicts(response: &ConflictsResponse) -> ContentionTable {
        let member_id = member_id(response.header.as_ref());
        let (succeeded, failed) = (response.succeeded_compares, response.failed_compares);
        let row = |[time, expected, found, user, remote, key]: [String; 6]| {
            format!("{time:<12}  {expected:<25} {found:>9}  {user:<10} {remote:<21}  {key}\n")
        };
        let mut text = format!(
            "Compares: {failed} failed, {succeeded} succeeded, \
             for calls to member {member_id:x} since its start\n"
        );
        text +=
            &row(["TIME (UTC)", "EXPECTED", "FOUND", "USER", "ADDRESS", "KEY"].map(String::from));
        text.extend(response.conflicts.iter().map(cells).map(row));
        let json = json!({
            "member_id": member_id,
            "succeeded_compares": succeeded,
            "failed_compares": failed,
            "conflicts": response.conflicts.iter().map(conflict_json).collect::<Value>(),
        });
        ContentionTable { text, json }
    }
}

/// Replaces gRPC's text about an unknown service.
pub(super) fn explain(status: Status) -> Status {
    match status.code() {
        Code::Unimplemented => Status::unimplemented(
            "this server does not record hot keys and conflicts; \
             it is etcd, so use another endpoint",
        ),
        _ => status,
    }
}

fn member_id(header: Option<&ResponseHeader>) -> u64 {
    header.map_or(0, |header| header.member_id)
}

fn name(key: &Bytes, is_truncated: bool) -> String {
    printable(key) + if is_truncated { "..." } else { "" }
}

fn cells(conflict: &Conflict) -> [String; 6] {
    let number = |number: Option<i64>| match number {
        Some(id) if conflict.target == "lease" => format!("{id:x}"),
        Some(number) => number.to_string(),
        None => "?".to_owned(),
    };
    let text = |text: &str| match text {
        "" => "-".to_owned(),
        _ => printable(text.as_bytes()),
    };
    let (target, operator) = (&conflict.target, &conflict.operator);
    let range = if conflict.is_range {
        " (start of an empty range)"
    } else {
        ""
    };
    [
        // The time of day, to the millisecond.
        text(conflict.time.get(11..23).unwrap_or(&conflict.time)),
        text(&format!(
            "{target} {operator} {}",
            number(conflict.expected)
        )),
        number(conflict.found),
        text(&conflict.user),
        text(&conflict.remote),
        name(&conflict.key, conflict.is_truncated) + range,
    ]
}

fn hot_key_json(hot: &HotKey) -> Value {
    json!({
        "key": BASE64_STANDARD.encode(&hot.key),
        "is_truncated": hot.is_truncated,
        "amount": hot.amount,
    })
}

fn conflict_json(conflict: &Conflict) -> Value {
    json!({
        "time": conflict.time,
        "key": BASE64_STANDARD.encode(&conflict.key),
        "is_truncated": conflict.is_truncated,
        "is_range": conflict.is_range,
        "target": conflict.target,
        "operator": conflict.operator,
        "expected": conflict.expected,
        "found": conflict.found,
        "mod_revision": conflict.mod_revision,
        "revision": conflict.revision,
        "user": conflict.user,
        "remote": conflict.remote,
    })
}
