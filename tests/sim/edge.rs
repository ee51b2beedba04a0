//! Serves the simulated clients' operations, in place of the server's `rpc` module.
//!
//! It uses the real [`Authorizer`], [`guarded_read`], [`renew_as_leader`], consensus, store and lessor.

use std::sync::Arc;

use bytes::Bytes;
use stele::internals::consensus::{Consensus, ProposeError};
use stele::internals::lease::{Lessor, Renewal};
use stele::internals::machine::command::{AuthChange, Login, Origin};
use stele::internals::machine::{CommandError, Request};
use stele::internals::mvcc::{ReadError, Store};
use stele::internals::proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest,
    PutRequest, RangeRequest, RequestOp, TxnRequest, compare, request_op, response_op,
};
use stele::internals::rpc::{Authorizer, Caller, ReadRefusal, guarded_read, renew_as_leader};

use super::Fault;
use super::clients::{Answer, Asking, Op};
use super::clock::Clock;

/// A member's handles, and the credentials of one request.
pub struct Edge {
    pub consensus: Consensus,
    pub store: Store,
    /// The leader's handles, if it is reachable.
    pub leader: Option<(Consensus, Arc<Lessor>)>,
    pub clock: Clock,
    pub fault: Option<Fault>,
    pub authorizer: Arc<Authorizer>,
    pub caller: Caller,
}

enum Failure {
    Propose(ProposeError),
    UnknownToken,
}

impl From<ProposeError> for Failure {
    fn from(error: ProposeError) -> Failure {
        Failure::Propose(error)
    }
}

impl From<ReadRefusal> for Failure {
    fn from(refusal: ReadRefusal) -> Failure {
        match refusal {
            ReadRefusal::Barrier(error) => error.into(),
            ReadRefusal::Quarantined => ProposeError::NoLeader.into(),
            ReadRefusal::Token(_) => Failure::UnknownToken,
            ReadRefusal::Denied(denied) => ProposeError::Rejected(denied.into()).into(),
        }
    }
}

impl Edge {
    async fn propose<R: Request>(&self, request: R) -> Result<R::Reply, Failure> {
        let origin = self.authorizer.origin(&self.caller).await;
        let origin = origin.map_err(|_| Failure::UnknownToken)?;
        Ok(self.consensus.propose(origin, request).await?)
    }

    async fn get(&self, request: RangeRequest) -> Result<Answer, Failure> {
        let read = |request| std::future::ready(self.store.range(&request));
        let (read, _) = guarded_read(
            &self.consensus,
            &self.authorizer,
            &self.caller,
            request,
            read,
        )
        .await?;
        Ok(match read {
            Ok(found) => Answer::Read(found.revision, found.kvs.into_iter().next()),
            Err(ReadError::Storage(error)) => panic!("{error}"),
            Err(_) => Answer::ReadRefused,
        })
    }

    /// Follows the steps that `rpc` takes after it has verified the password.
    async fn login(&self, user: &str, secret: &str) -> Result<Answer, Failure> {
        self.consensus.read_barrier().await?;
        loop {
            let permissions = self.authorizer.permissions();
            if !permissions.is_enabled() {
                return Ok(Answer::NoLogin);
            }
            let login = Login {
                user: user.to_owned(),
                secret: secret.to_owned(),
                auth_revision: permissions.revision(),
            };
            match self.consensus.propose(Origin::Member, login).await {
                Err(ProposeError::Rejected(CommandError::LoginOutdated)) => {}
                token => return Ok(Answer::LoggedIn(token?)),
            }
        }
    }
}

impl Op {
    /// Returns the future that runs the operation.
    pub fn ask(&self, edge: Edge) -> Asking {
        let op = self.clone();
        Box::pin(async move {
            match op.answer(edge).await {
                Ok(answer) => answer,
                Err(Failure::Propose(ProposeError::Rejected(error))) => Answer::Refused(error),
                Err(Failure::Propose(ProposeError::NoLeader | ProposeError::TooManyRequests)) => {
                    Answer::Withdrawn
                }
                Err(Failure::Propose(_)) => Answer::Unknown,
                Err(Failure::UnknownToken) => Answer::UnknownToken,
            }
        })
    }

    async fn answer(self, edge: Edge) -> Result<Answer, Failure> {
        let consensus = &edge.consensus;
        match self {
            Op::Put { key, value, lease } => {
                let reply = edge.propose(put(key, value, lease)).await?;
                Ok(Answer::Done(revision_of(reply.header), true))
            }
            Op::Delete { key } => {
                let request = DeleteRangeRequest {
                    key,
                    ..DeleteRangeRequest::default()
                };
                let reply = edge.propose(request).await?.response;
                Ok(Answer::Done(revision_of(reply.header), reply.deleted > 0))
            }
            Op::Swap {
                key,
                value,
                expected,
            } => {
                let compare = Compare {
                    key: key.clone(),
                    result: compare::CompareResult::Equal.into(),
                    target: compare::CompareTarget::Mod.into(),
                    target_union: Some(compare::TargetUnion::ModRevision(expected)),
                    ..Compare::default()
                };
                let request = TxnRequest {
                    compare: vec![compare],
                    success: vec![op(request_op::Request::RequestPut(put(
                        key.clone(),
                        value,
                        0,
                    )))],
                    failure: vec![op(request_op::Request::RequestRange(range(key, 0)))],
                };
                let reply = edge.propose(request).await?;
                let revision = revision_of(reply.header);
                if reply.succeeded {
                    return Ok(Answer::Done(revision, true));
                }
                let Some(Some(response_op::Response::ResponseRange(found))) =
                    reply.responses.into_iter().next().map(|op| op.response)
                else {
                    return Ok(Answer::ReadRefused);
                };
                Ok(Answer::NotSwapped(revision, found.kvs.into_iter().next()))
            }
            Op::PutMany { puts } => {
                let puts = puts.into_iter().map(|(key, value)| put(key, value, 0));
                let request = TxnRequest {
                    success: puts
                        .map(|put| op(request_op::Request::RequestPut(put)))
                        .collect(),
                    ..TxnRequest::default()
                };
                let reply = edge.propose(request).await?;
                Ok(Answer::Done(revision_of(reply.header), true))
            }
            Op::Get {
                key,
                revision,
                is_serializable,
            } => {
                let is_trusting =
                    edge.fault == Some(Fault::ReadWithoutIndex) && consensus.status().is_leader;
                let request = RangeRequest {
                    serializable: is_serializable || is_trusting,
                    ..range(key, revision)
                };
                edge.get(request).await
            }
            Op::Grant { id, ttl } => {
                let reply = edge.propose(LeaseGrantRequest { ttl, id }).await?;
                Ok(Answer::Done(revision_of(reply.header), true))
            }
            Op::Renew { id } => {
                let Some((consensus, lessor)) = &edge.leader else {
                    return Ok(Answer::Unknown);
                };
                let ttls = renew(consensus, lessor, &edge.clock, edge.fault, &[id]).await?;
                Ok(Answer::Renewed(ttls[0]))
            }
            Op::Revoke { id } => {
                let reply = edge.propose(LeaseRevokeRequest { id }).await?;
                Ok(Answer::Done(revision_of(reply.header), true))
            }
            Op::Compact { revision } => {
                let request = CompactionRequest {
                    revision,
                    ..CompactionRequest::default()
                };
                let reply = edge.propose(request).await?;
                Ok(Answer::Done(revision_of(reply.header), true))
            }
            Op::Change(change) => {
                let change = Some(change);
                edge.propose(AuthChange { change }).await?;
                Ok(Answer::Changed)
            }
            Op::Login { user, secret } => edge.login(user, &secret).await,
        }
    }
}

/// Renews leases on the leader as `rpc` does, unless a fault is planted.
pub async fn renew(
    consensus: &Consensus,
    lessor: &Lessor,
    clock: &Clock,
    fault: Option<Fault>,
    ids: &[i64],
) -> Result<Vec<i64>, ProposeError> {
    let status = consensus.status();
    if fault == Some(Fault::RenewUnconfirmed)
        && let (true, &[id]) = (status.is_leader, ids)
        && let Some(renewals) = lessor.renew_in_term(status.term, &[id], || clock.instant())
        && let Renewal::Renewed { ttl_seconds, .. } = renewals[0]
    {
        return Ok(vec![ttl_seconds]);
    }
    // With endless patience, no renewal may succeed after the lease's revocation.
    let (now, patience) = (|| clock.instant(), std::future::pending);
    let ttls = renew_as_leader(consensus, lessor, now, patience, ids).await?;
    if fault == Some(Fault::RenewAfterApply) {
        consensus.read_barrier().await?;
    }
    Ok(ttls)
}

fn put(key: Bytes, value: Bytes, lease: i64) -> PutRequest {
    PutRequest {
        key,
        value,
        lease,
        ..PutRequest::default()
    }
}

fn range(key: Bytes, revision: i64) -> RangeRequest {
    RangeRequest {
        key,
        revision,
        ..RangeRequest::default()
    }
}

fn op(request: request_op::Request) -> RequestOp {
    RequestOp {
        request: Some(request),
    }
}

fn revision_of(header: Option<stele::internals::proto::etcdserverpb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}
