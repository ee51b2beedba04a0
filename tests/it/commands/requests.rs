//! Builds requests from script commands. A script can set every field, and nothing is
//! validated, because many scripts test invalid requests.

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use stele::proto::client::etcdserverpb::compare::TargetUnion;
use stele::proto::client::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    WatchCreateRequest, request_op,
};

use crate::script::Line;
use crate::words::{self, Arguments, Word};

const RANGE_OPTIONS: [&str; 13] = [
    "limit",
    "revision",
    "order",
    "target",
    "serializable",
    "keys_only",
    "count_only",
    "min_mod",
    "max_mod",
    "min_create",
    "max_create",
    "brief",
    "parts",
];
const PUT_OPTIONS: [&str; 4] = ["lease", "prev_kv", "ignore_value", "ignore_lease"];
const WATCH_OPTIONS: [&str; 6] = [
    "revision",
    "prev_kv",
    "progress_notify",
    "filters",
    "id",
    "fragment",
];
const ORDERS: [&str; 3] = ["none", "ascend", "descend"];
const SORT_TARGETS: [&str; 5] = ["key", "version", "create", "mod", "value"];
const COMPARE_TARGETS: [&str; 5] = ["version", "create", "mod", "value", "lease"];
const COMPARE_RESULTS: [&str; 4] = ["=", ">", "<", "!="];

/// How to print the response to a read.
#[derive(Clone, Copy, Default)]
pub(crate) struct PrintOptions {
    /// Print only the first and the last key.
    pub(crate) brief: bool,
    /// Print whether the response stream consisted of one message or several.
    pub(crate) parts: bool,
}

pub(crate) fn range(words: &[Word]) -> Result<(RangeRequest, PrintOptions)> {
    let mut given = Arguments::new(words, &RANGE_OPTIONS);
    let request = RangeRequest {
        key: given.need()?.bytes,
        range_end: given.bytes(),
        limit: given.number("limit")?,
        revision: given.number("revision")?,
        sort_order: given.choice("order", &ORDERS)?,
        sort_target: given.choice("target", &SORT_TARGETS)?,
        serializable: given.flag("serializable"),
        keys_only: given.flag("keys_only"),
        count_only: given.flag("count_only"),
        min_mod_revision: given.number("min_mod")?,
        max_mod_revision: given.number("max_mod")?,
        min_create_revision: given.number("min_create")?,
        max_create_revision: given.number("max_create")?,
    };
    let wanted = PrintOptions {
        brief: given.flag("brief"),
        parts: given.flag("parts"),
    };
    given.done()?;
    Ok((request, wanted))
}

pub(crate) fn put(words: &[Word]) -> Result<PutRequest> {
    let mut given = Arguments::new(words, &PUT_OPTIONS);
    let request = PutRequest {
        key: given.need()?.bytes,
        value: given.bytes(),
        lease: given.number("lease")?,
        prev_kv: given.flag("prev_kv"),
        ignore_value: given.flag("ignore_value"),
        ignore_lease: given.flag("ignore_lease"),
    };
    given.done()?;
    Ok(request)
}

pub(crate) fn delete(words: &[Word]) -> Result<DeleteRangeRequest> {
    let mut given = Arguments::new(words, &["prev_kv"]);
    let request = DeleteRangeRequest {
        key: given.need()?.bytes,
        range_end: given.bytes(),
        prev_kv: given.flag("prev_kv"),
    };
    given.done()?;
    Ok(request)
}

pub(crate) fn txn(lines: &[Line]) -> Result<TxnRequest> {
    let mut request = TxnRequest::default();
    for line in lines {
        let words = words::split(&line.text)?;
        match words[0].text()? {
            "if" => request.compare.push(compare(&words[1..])?),
            "then" => request.success.append(&mut operations(&line.children)?),
            "else" => request.failure.append(&mut operations(&line.children)?),
            "for" => {
                let mut repeated = txn(&unrolled(line)?)?;
                request.compare.append(&mut repeated.compare);
            }
            other => bail!("a txn has no part {other}"),
        }
    }
    Ok(request)
}

fn operations(lines: &[Line]) -> Result<Vec<RequestOp>> {
    let mut operations = Vec::new();
    for line in lines {
        let words = words::split(&line.text)?;
        let rest = &words[1..];
        let request = match words[0].text()? {
            "get" => Some(request_op::Request::RequestRange(range(rest)?.0)),
            "put" => Some(request_op::Request::RequestPut(put(rest)?)),
            "del" => Some(request_op::Request::RequestDeleteRange(delete(rest)?)),
            "txn" => Some(request_op::Request::RequestTxn(txn(&line.children)?)),
            "empty" => None,
            "for" => {
                operations.append(&mut self::operations(&unrolled(line)?)?);
                continue;
            }
            other => bail!("a txn has no operation {other}"),
        };
        operations.push(RequestOp { request });
    }
    Ok(operations)
}

fn unrolled(line: &Line) -> Result<Vec<Line>> {
    line.unrolled()?.context("a loop is: for NAME FROM TO")
}

/// Parses `TARGET KEY [END] RESULT VALUE`. The value goes into the field of `target_union` that
/// matches the target. The option `union=` selects another field, and `union=none` omits the value.
fn compare(words: &[Word]) -> Result<Compare> {
    let mut given = Arguments::new(words, &["union"]);
    let target = words::choice(given.need()?.text()?, &COMPARE_TARGETS)?;
    let key = given.need()?.bytes;
    let mut word = given.need()?;
    let mut range_end = Bytes::new();
    let is_result = |word: &Word| {
        !word.is_quoted
            && (COMPARE_RESULTS.iter().any(|r| r.as_bytes() == word.bytes)
                || word.bytes.starts_with(b"?"))
    };
    if !is_result(&word) {
        range_end = word.bytes;
        word = given.need()?;
    }
    // `?9` sends the invalid enum value 9 as the result.
    let result = words::choice(word.text()?.trim_start_matches('?'), &COMPARE_RESULTS)?;
    let value = given.need()?;
    let union = match given.value("union")? {
        Some(word) if word.text()? == "none" => None,
        Some(word) => Some(words::choice(word.text()?, &COMPARE_TARGETS)?),
        None => Some(target),
    };
    given.done()?;
    let target_union = match union {
        None => None,
        Some(0) => Some(TargetUnion::Version(value.number()?)),
        Some(1) => Some(TargetUnion::CreateRevision(value.number()?)),
        Some(2) => Some(TargetUnion::ModRevision(value.number()?)),
        Some(3) => Some(TargetUnion::Value(value.bytes)),
        Some(4) => Some(TargetUnion::Lease(value.number()?)),
        Some(other) => bail!("target {other} needs union="),
    };
    Ok(Compare {
        result,
        target,
        key,
        target_union,
        range_end,
    })
}

pub(crate) fn watch(words: &[Word]) -> Result<WatchCreateRequest> {
    let mut given = Arguments::new(words, &WATCH_OPTIONS);
    let mut request = WatchCreateRequest {
        key: given.need()?.bytes,
        range_end: given.bytes(),
        start_revision: given.number("revision")?,
        progress_notify: given.flag("progress_notify"),
        filters: Vec::new(),
        prev_kv: given.flag("prev_kv"),
        watch_id: given.number("id")?,
        fragment: given.flag("fragment"),
    };
    if let Some(filters) = given.value("filters")? {
        for filter in filters.text()?.split(',') {
            request
                .filters
                .push(words::choice(filter, &["noput", "nodelete"])?);
        }
    }
    given.done()?;
    Ok(request)
}
