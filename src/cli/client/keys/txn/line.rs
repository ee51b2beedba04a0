//! Parses one line of a transaction: a compare, or a request with the arguments of `put`, `get` or
//! `del`. Unlike etcdctl, it refuses surplus words.

use std::ffi::OsString;

use clap::Parser;
use clap::error::ErrorKind;

use super::error::TxnLineError;
use super::words;
use crate::cli::arguments;
use crate::cli::client::keys::get::GetArguments;
use crate::cli::client::keys::write::{DeleteArguments, PutArguments};
use crate::cli::client::lease::parse_lease;
use crate::proto::client::etcdserverpb::Compare;
use crate::proto::client::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::client::etcdserverpb::request_op::Request;

const REQUEST_NAMES: [&str; 3] = ["put", "get", "del"];

/// etcdctl accepts Go's backquotes in a compare, but not in a request.
const COMPARE_QUOTES: [char; 3] = ['"', '\'', '`'];

pub(super) struct RequestLine {
    pub(super) arguments: RequestArguments,
    pub(super) request: Request,
}

#[derive(Debug, Parser)]
#[command(disable_help_flag = true)]
pub(super) enum RequestArguments {
    Put(PutArguments),
    Get(GetArguments),
    Del(DeleteArguments),
}

/// Parses `TARGET("KEY") OPERATOR "OPERAND"`.
pub(super) fn parse_compare(line: &str) -> Result<Compare, TxnLineError> {
    if REQUEST_NAMES.contains(&first_word(line)) {
        return Err(TxnLineError::RequestAmongCompares);
    }
    let (target, rest) = line.split_once('(').ok_or(TxnLineError::NotACompare)?;
    let (key, rest) = quoted(rest.trim_start())?;
    let rest = rest
        .trim_start()
        .strip_prefix(')')
        .ok_or(TxnLineError::NotACompare)?;
    let operand_start = rest.find(COMPARE_QUOTES).ok_or(TxnLineError::NotACompare)?;
    let (operator, rest) = rest.split_at(operand_start);
    let (operand, rest) = quoted(rest)?;
    if !rest.is_empty() {
        return Err(TxnLineError::NotACompare);
    }
    let result = match operator.trim() {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        "<" => CompareResult::Less,
        ">" => CompareResult::Greater,
        other => return Err(TxnLineError::Operator(other.to_owned())),
    };
    let (target, operand) = typed_operand(target.trim_end(), operand)?;
    Ok(Compare {
        key: key.into(),
        target: target.into(),
        result: result.into(),
        target_union: Some(operand),
        ..Compare::default()
    })
}

fn quoted(text: &str) -> Result<(Vec<u8>, &str), TxnLineError> {
    match text.chars().next() {
        Some(quote) if COMPARE_QUOTES.contains(&quote) => words::unquote(quote, &text[1..]),
        Some(quote) if words::CURLY_QUOTES.contains(&quote) => {
            Err(TxnLineError::Typographic(quote))
        }
        _ => Err(TxnLineError::NotACompare),
    }
}

fn typed_operand(
    target: &str,
    operand: Vec<u8>,
) -> Result<(CompareTarget, TargetUnion), TxnLineError> {
    let text = String::from_utf8_lossy(&operand).into_owned();
    let number = || text.parse().map_err(|_| TxnLineError::Number(text.clone()));
    Ok(match target {
        "value" | "val" => (CompareTarget::Value, TargetUnion::Value(operand.into())),
        "version" | "ver" => (CompareTarget::Version, TargetUnion::Version(number()?)),
        "create_revision" | "create" | "c" => (
            CompareTarget::Create,
            TargetUnion::CreateRevision(number()?),
        ),
        "mod_revision" | "mod" | "m" => (CompareTarget::Mod, TargetUnion::ModRevision(number()?)),
        "lease" => {
            let id = parse_lease(&text).map_err(|_| TxnLineError::Lease(text.clone()))?;
            (CompareTarget::Lease, TargetUnion::Lease(id))
        }
        other => return Err(TxnLineError::Target(other.to_owned())),
    })
}

pub(super) fn parse_request(line: &str) -> Result<RequestLine, TxnLineError> {
    if parse_compare(line).is_ok() {
        return Err(TxnLineError::CompareAmongRequests);
    }
    let name = first_word(line);
    if !REQUEST_NAMES.contains(&name) {
        return Err(TxnLineError::UnknownRequest(name.to_owned()));
    }
    let mut args = vec![OsString::from("txn")];
    args.extend(words::split(line)?);
    let arguments: RequestArguments = arguments::parse(args).map_err(|error| explain(&error))?;
    let request = match &arguments {
        RequestArguments::Put(put) if put.lacks_value() => return Err(TxnLineError::MissingValue),
        RequestArguments::Put(put) => Ok(Request::RequestPut(put.request())),
        RequestArguments::Get(get) => get.request().map(Request::RequestRange),
        RequestArguments::Del(delete) => delete.request().map(Request::RequestDeleteRange),
    };
    let request = request.map_err(|failure| TxnLineError::Arguments(failure.text))?;
    Ok(RequestLine { arguments, request })
}

/// Keeps only the first paragraph of clap's message, because the rest describes a command line.
fn explain(error: &clap::Error) -> TxnLineError {
    let message = error.to_string();
    let lines = message.trim_start_matches("error: ").lines().map(str::trim);
    let paragraph = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
    let mut text = paragraph.join(" ");
    if error.kind() == ErrorKind::UnknownArgument {
        text += "; `stele get --help` and the like list the options; quote a key or value that has spaces, and put -- before one that begins with -";
    }
    TxnLineError::Arguments(text)
}

fn first_word(line: &str) -> &str {
    line.split_whitespace().next().unwrap_or_default()
}
