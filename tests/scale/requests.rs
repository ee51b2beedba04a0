//! Builds transactions of any size, takes their responses apart, and checks refusals.

use anyhow::{Result, bail, ensure};
use stele::internals::storage::keys::prefix_end;
use stele::proto::client::etcdserverpb::request_op::Request;
use stele::proto::client::etcdserverpb::response_op::Response;
use stele::proto::client::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    RequestOp, TxnRequest, TxnResponse,
};
use tonic::{Code, Status};

use crate::support::requests::{delete_request, put_request, txn_request};

/// Three levels of this width hold 64,000 operations within the default `--max-txn-ops` (TXN-21).
const WIDTH: usize = 40;

/// The key of [`put_marker`].
pub const MARKER: &str = "scratch/marker";

/// A small put, which makes a transaction a write.
pub fn put_marker() -> PutRequest {
    put_request(&MARKER.into(), &"written".into(), 0)
}

pub fn delete_prefix(prefix: &'static str) -> DeleteRangeRequest {
    let end = prefix_end(prefix.as_bytes()).expect("the prefix is text");
    delete_request(&prefix.into(), &end.into())
}

pub fn put_op(request: PutRequest) -> RequestOp {
    op(Request::RequestPut(request))
}

pub fn range_op(request: RangeRequest) -> RequestOp {
    op(Request::RequestRange(request))
}

pub fn delete_op(request: DeleteRangeRequest) -> RequestOp {
    op(Request::RequestDeleteRange(request))
}

pub fn txn_op(request: TxnRequest) -> RequestOp {
    op(Request::RequestTxn(request))
}

fn op(request: Request) -> RequestOp {
    RequestOp {
        request: Some(request),
    }
}

/// One transaction with these operations, nested as deeply as their number needs.
pub fn nest(mut ops: Vec<RequestOp>) -> TxnRequest {
    while ops.len() > WIDTH {
        let groups = ops.len().div_ceil(WIDTH);
        let mut rest = ops.into_iter();
        let next_group = |_| txn_op(txn_request(rest.by_ref().take(WIDTH)));
        ops = (0..groups).map(next_group).collect();
    }
    txn_request(ops)
}

/// The responses of a transaction and of those nested in it, by kind and in their order.
#[derive(Default)]
pub struct Responses {
    pub ranges: Vec<RangeResponse>,
    pub puts: Vec<PutResponse>,
    pub deletions: Vec<DeleteRangeResponse>,
}

impl Responses {
    pub fn of(txn: TxnResponse) -> Result<Responses> {
        let mut responses = Responses::default();
        responses.add(txn)?;
        Ok(responses)
    }

    fn add(&mut self, txn: TxnResponse) -> Result<()> {
        ensure!(txn.succeeded, "a transaction took its failure branch");
        for op in txn.responses {
            match op.response {
                Some(Response::ResponseRange(range)) => self.ranges.push(range),
                Some(Response::ResponsePut(put)) => self.puts.push(put),
                Some(Response::ResponseDeleteRange(deletion)) => self.deletions.push(deletion),
                Some(Response::ResponseTxn(nested)) => self.add(nested)?,
                None => bail!("an operation has no response"),
            }
        }
        Ok(())
    }
}

/// Requires the error of a read whose response is over the budget.
pub fn check_too_large<T>(answer: Result<T, Status>) -> Result<()> {
    let status = refusal(answer)?;
    let is_expected = status.code() == Code::ResourceExhausted
        && status.message() != "etcdserver: too many requests";
    ensure!(is_expected, "not refused as too large: {status}");
    Ok(())
}

/// Requires the error of a write whose reply is over the budget.
pub fn check_took_effect<T>(answer: Result<T, Status>) -> Result<()> {
    let status = refusal(answer)?;
    let is_expected = status.code() == Code::FailedPrecondition
        && status.message().starts_with("stele: the write took effect");
    ensure!(is_expected, "not told that the write took effect: {status}");
    Ok(())
}

pub fn refusal<T>(answer: Result<T, Status>) -> Result<Status> {
    match answer {
        Ok(_) => bail!("a request that must fail was answered"),
        Err(status) => Ok(status),
    }
}
