//! Formats the results of `lease` as etcdctl does.
//!
//! Except for a revoke, etcdctl's JSON shows the types of its Go client instead of the API's messages.
//! They have other field names, and the header's fields are at the top level.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use crate::cli::client::go_json::go_json;
use crate::cli::print::printable;
use crate::proto::client::etcdserverpb::{
    LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseRevokeResponse,
    LeaseTimeToLiveResponse, ResponseHeader,
};

pub(super) fn granted(lease: &LeaseGrantResponse, is_json: bool) -> String {
    if is_json {
        let fields = [
            ("ID", json!(lease.id)),
            ("TTL", json!(lease.ttl)),
            ("Error", json!(lease.error)),
        ];
        return json_line(lease.header, &fields);
    }
    format!("lease {} granted with TTL({}s)\n", hex(lease.id), lease.ttl)
}

pub(super) fn revoked(id: i64, response: &LeaseRevokeResponse, is_json: bool) -> String {
    if is_json {
        return go_json(response) + "\n";
    }
    format!("lease {} revoked\n", hex(id))
}

pub(super) fn time_to_live(
    lease: &LeaseTimeToLiveResponse,
    shows_keys: bool,
    is_json: bool,
) -> String {
    if is_json {
        let keys = Vec::from_iter(lease.keys.iter().map(|key| BASE64_STANDARD.encode(key)));
        let keys = if keys.is_empty() { None } else { Some(keys) };
        let fields = [
            ("id", json!(lease.id)),
            ("ttl", json!(lease.ttl)),
            ("granted-ttl", json!(lease.granted_ttl)),
            ("keys", json!(keys)),
        ];
        return json_line(lease.header, &fields);
    }
    let id = hex(lease.id);
    if lease.ttl == -1 && lease.granted_ttl == 0 {
        return format!("lease {id} already expired\n");
    }
    let mut text = format!(
        "lease {id} granted with TTL({}s), remaining({}s)",
        lease.granted_ttl, lease.ttl
    );
    if shows_keys {
        let keys = Vec::from_iter(lease.keys.iter().map(|key| printable(key)));
        text += &format!(", attached keys([{}])", keys.join(" "));
    }
    text + "\n"
}

pub(super) fn list(response: &LeaseLeasesResponse, is_json: bool) -> String {
    let ids = response.leases.iter().map(|lease| lease.id);
    if is_json {
        let leases = ids.map(|id| json!({ "id": id })).collect();
        return json_line(response.header, &[("leases", leases)]);
    }
    let mut text = format!("found {} leases\n", ids.len());
    text.extend(ids.map(|id| hex(id) + "\n"));
    text
}

pub(super) fn renewed(lease: &LeaseKeepAliveResponse, is_json: bool) -> String {
    if is_json {
        let fields = [("ID", json!(lease.id)), ("TTL", json!(lease.ttl))];
        return json_line(lease.header, &fields);
    }
    format!(
        "lease {} keepalived with TTL({})\n",
        hex(lease.id),
        lease.ttl
    )
}

pub(super) fn ended(id: i64, is_json: bool) -> String {
    if is_json {
        return String::new();
    }
    format!("lease {} expired or revoked.\n", hex(id))
}

/// A client may choose a negative ID. It is printed with a sign, so that it can be parsed again.
fn hex(id: i64) -> String {
    if id < 0 {
        return format!("-{:015x}", id.unsigned_abs());
    }
    format!("{id:016x}")
}

fn json_line(header: Option<ResponseHeader>, fields: &[(&str, Value)]) -> String {
    let header = go_json(&header.unwrap_or_default());
    let header_fields = header.trim_matches(['{', '}']);
    let mut parts = Vec::new();
    if !header_fields.is_empty() {
        parts.push(header_fields.to_owned());
    }
    for (name, value) in fields {
        parts.push(format!("\"{name}\":{value}"));
    }
    format!("{{{}}}\n", parts.join(","))
}
