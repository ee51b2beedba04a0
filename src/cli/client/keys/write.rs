//! `put` and `del`.

use std::ffi::OsString;
use std::io::Read as _;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;

use super::output::OutputOptions;
use super::{RangeOptions, bytes, kv_client};
use crate::cli::client::lease::parse_lease;
use crate::cli::client::{CallError, ClientOptions, Link};
use crate::cli::failure::{EXIT_BAD_ARGS, Failure};
use crate::cli::print::printable;
use crate::proto::client::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::client::etcdserverpb::request_op::Request;
use crate::proto::client::etcdserverpb::response_op::Response;
use crate::proto::client::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, PutResponse, RangeRequest, RequestOp, TxnRequest,
};

/// Like etcdctl, `del A B` waits this long, because people expect it to delete just two keys.
const TIME_TO_CANCEL: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub(in crate::cli) struct PutOptions {
    #[command(flatten)]
    put: PutArguments,
    /// Write only if the key last changed at this revision; 0: only if it does not exist
    #[arg(long, value_name = "REVISION")]
    if_mod_revision: Option<i64>,
    #[command(flatten)]
    output: OutputOptions,
    #[command(flatten)]
    client: ClientOptions,
}

/// The arguments that `put` also has in a transaction.
#[derive(Debug, Args)]
pub(super) struct PutArguments {
    /// The key
    key: OsString,
    /// The value; without it, the value is read from stdin
    #[arg(allow_negative_numbers = true)]
    value: Option<OsString>,
    /// Attach the key to this lease, in hex
    #[arg(long, value_parser = parse_lease)]
    lease: Option<i64>,
    /// Print the previous key and value
    #[arg(long)]
    prev_kv: bool,
    /// Keep the key's value
    #[arg(long)]
    ignore_value: bool,
    /// Keep the key's lease
    #[arg(long)]
    ignore_lease: bool,
}

impl PutOptions {
    pub(in crate::cli) fn run(&self, is_json: bool) -> Result<String, Failure> {
        let mut request = self.put.request();
        if self.put.lacks_value() {
            request.value = value_from_stdin()?;
        }
        let response = self.client.call(async |link| match self.if_mod_revision {
            None => Ok(kv_client(link).put(request).await?.into_inner()),
            Some(revision) => compare_and_put(link, request, revision).await,
        })?;
        let mut output = self.output.begin();
        if is_json {
            output.json(&response);
        } else {
            output.line("OK");
            output.pairs(&response.prev_kv);
        }
        output.finish()
    }
}

impl PutArguments {
    pub(super) fn lacks_value(&self) -> bool {
        self.value.is_none() && !self.ignore_value
    }

    pub(super) fn request(&self) -> PutRequest {
        PutRequest {
            key: bytes(&self.key),
            value: self.value.as_ref().map(bytes).unwrap_or_default(),
            lease: self.lease.unwrap_or(0),
            prev_kv: self.prev_kv,
            ignore_value: self.ignore_value,
            ignore_lease: self.ignore_lease,
        }
    }
}

/// As in etcdctl, an empty stdin is an error, so that a failed command in a pipe clears no key.
fn value_from_stdin() -> Result<Bytes, Failure> {
    let mut value = Vec::new();
    if std::io::stdin().read_to_end(&mut value)? == 0 {
        let text = "put needs a value, as an argument or on stdin; '' is the empty value";
        return Err(Failure::new(EXIT_BAD_ARGS, text));
    }
    Ok(value.into())
}

async fn compare_and_put(
    link: Link,
    put: PutRequest,
    expected: i64,
) -> Result<PutResponse, CallError> {
    let key = put.key.clone();
    let only = |it| vec![RequestOp { request: Some(it) }];
    let request = TxnRequest {
        compare: vec![Compare {
            key: key.clone(),
            target: CompareTarget::Mod.into(),
            result: CompareResult::Equal.into(),
            target_union: Some(TargetUnion::ModRevision(expected)),
            range_end: Bytes::new(),
        }],
        success: only(Request::RequestPut(put)),
        failure: only(Request::RequestRange(RangeRequest {
            key: key.clone(),
            keys_only: true,
            ..RangeRequest::default()
        })),
    };
    let mut txn = kv_client(link).txn(request).await?.into_inner();
    let (key, header) = (printable(&key), txn.header);
    let text = match txn.responses.pop().and_then(|it| it.response) {
        Some(Response::ResponsePut(put)) => return Ok(PutResponse { header, ..put }),
        Some(Response::ResponseRange(range)) => match range.kvs.first() {
            Some(kv) => format!(
                "not written: {key} has mod_revision {}, not {expected}",
                kv.mod_revision
            ),
            None => format!("not written: {key} does not exist"),
        },
        _ => "the server's response has neither a put nor a get".to_owned(),
    };
    Err(CallError::other(text))
}

#[derive(Debug, Args)]
pub(in crate::cli) struct DeleteOptions {
    #[command(flatten)]
    delete: DeleteArguments,
    #[command(flatten)]
    output: OutputOptions,
    #[command(flatten)]
    client: ClientOptions,
}

/// The arguments that `del` also has in a transaction.
#[derive(Debug, Args)]
pub(super) struct DeleteArguments {
    #[command(flatten)]
    keys: RangeOptions,
    /// Print the deleted keys and values
    #[arg(long)]
    prev_kv: bool,
    /// Delete from KEY to RANGE_END at once, without two seconds to cancel
    #[arg(long)]
    range: bool,
}

impl DeleteArguments {
    pub(super) fn request(&self) -> Result<DeleteRangeRequest, Failure> {
        let (key, range_end) = self.keys.bounds()?;
        Ok(DeleteRangeRequest {
            key,
            range_end,
            prev_kv: self.prev_kv,
        })
    }

    /// Gives the user time to cancel the deletion of a range that `--range` does not confirm.
    pub(super) fn warn_of_range(&self) {
        if let Some(range_end) = &self.keys.range_end
            && !self.range
        {
            eprintln!(
                "Warning: deleting all keys from {} up to {} in 2 seconds. Ctrl-C cancels; --range \
                 skips this wait.",
                printable(&bytes(&self.keys.key)),
                printable(&bytes(range_end))
            );
            std::thread::sleep(TIME_TO_CANCEL);
        }
    }
}

impl DeleteOptions {
    pub(in crate::cli) fn run(&self, is_json: bool) -> Result<String, Failure> {
        let request = self.delete.request()?;
        self.delete.warn_of_range();
        let delete = async |link| Ok(kv_client(link).delete_range(request).await?);
        let response = self.client.call(delete)?.into_inner();
        let mut output = self.output.begin();
        if is_json {
            output.json(&response);
        } else {
            output.line(response.deleted.to_string());
            output.pairs(&response.prev_kvs);
        }
        output.finish()
    }
}
