//! Sends a recorded request through etcd's API and converts the response into an outcome.

use bytes::Bytes;
use stele::proto::client::etcdserverpb::request_op::Request as Op;
use stele::proto::client::etcdserverpb::response_op::Response as Shown;
use stele::proto::client::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, RangeRequest,
    RequestOp, ResponseHeader, TxnRequest,
};
use tonic::{Code, Status};

use crate::plan::Plan;
use crate::record::{Outcome, Request};
use crate::support::client::Client;
use crate::support::operation::{Change, Intent};
use crate::support::requests::{
    delete_request, get_request, op, put_if_unchanged, put_request, txn_request,
};

/// The outcome, or the error that the call returned.
type Answer = Result<Outcome, Status>;

/// Whether the error guarantees that the request never takes effect.
pub fn is_refusal(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::FailedPrecondition
            | Code::OutOfRange
            | Code::Unimplemented
    )
}

pub async fn send(client: &Client, request: &Request, plan: &Plan) -> Answer {
    match request {
        Request::Write(Intent::Write(changes)) => write(client, changes).await,
        Request::Write(Intent::Increment { key, seen, value }) => {
            increment(client, key, *seen, value).await
        }
        &Request::Write(Intent::Grant { lease: id }) => {
            let ttl = plan.ttl_seconds;
            let grant = client.call(LeaseGrantRequest { id, ttl });
            let ttl_seconds = grant.await?.ttl;
            Ok(Outcome::Lives { ttl_seconds })
        }
        &Request::Write(Intent::Revoke { lease: id }) => {
            let revoke = client.call(LeaseRevokeRequest { id });
            let revision = revision_of(revoke.await?.header)?;
            Ok(Outcome::Wrote { revision })
        }
        Request::Read(read) => {
            let request = RangeRequest {
                range_end: read.end.clone(),
                revision: read.revision.unwrap_or(0),
                serializable: read.is_serializable || plan.is_sabotaged,
                ..get_request(read.key.clone())
            };
            let reply = client.call(request).await?;
            let (revision, kvs) = (revision_of(reply.header)?, reply.kvs);
            Ok(Outcome::Shown { revision, kvs })
        }
        &Request::KeepAlive { lease: id } => {
            let mut stream = client.stream(LeaseKeepAliveRequest { id }).await?;
            let reply = stream.message().await?;
            let ttl_seconds = reply.ok_or(Status::unavailable("the stream ended"))?.ttl;
            Ok(Outcome::Lives { ttl_seconds })
        }
        &Request::Compact { revision } => {
            let physical = revision % 2 == 0;
            let request = CompactionRequest { revision, physical };
            client.call(request).await?;
            Ok(Outcome::Compacted)
        }
    }
}

/// Sends a single change as a Put or DeleteRange, and several as a Txn.
async fn write(client: &Client, changes: &[Change]) -> Answer {
    let revision = match changes {
        [Change::Put { key, value, lease }] => {
            let reply = client.call(put_request(key, value, *lease)).await?;
            revision_of(reply.header)?
        }
        [Change::Delete { key, end }] => {
            let reply = client.call(delete_request(key, end)).await?;
            let revision = revision_of(reply.header)?;
            if reply.deleted == 0 {
                return Ok(Outcome::Unchanged { revision });
            }
            revision
        }
        changes => {
            let txn = txn_request(changes.iter().map(op));
            revision_of(client.call(txn).await?.header)?
        }
    };
    Ok(Outcome::Wrote { revision })
}

/// Puts the key if its mod_revision still equals `seen`, and reads it otherwise.
async fn increment(client: &Client, key: &Bytes, seen: i64, value: &Bytes) -> Answer {
    let txn = TxnRequest {
        failure: vec![RequestOp {
            request: Some(Op::RequestRange(get_request(key.clone()))),
        }],
        ..put_if_unchanged(key, seen, value)
    };
    let reply = client.call(txn).await?;
    let revision = revision_of(reply.header)?;
    if reply.succeeded {
        return Ok(Outcome::Wrote { revision });
    }
    let kvs = match reply.responses.first().and_then(|op| op.response.as_ref()) {
        Some(Shown::ResponseRange(range)) => range.kvs.clone(),
        _ => return Err(Status::internal("no range in the response")),
    };
    Ok(Outcome::Shown { revision, kvs })
}

fn revision_of(header: Option<ResponseHeader>) -> Result<i64, Status> {
    header
        .map(|header| header.revision)
        .ok_or_else(|| Status::internal("no header in the answer"))
}
