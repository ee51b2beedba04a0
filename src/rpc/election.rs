//! The Election service. The oldest key under a name is the leader, and its value is the leader's
//! proclamation. [`super::contenders`] implements the queue.

use std::sync::Arc;

use bytes::Bytes;
use tonic::{Code, Status};

use super::caller::{Call, Caller};
use super::contenders::{Contenders, RETRY, outer, range};
use super::grpc::{Pipe, Streaming};
use super::status;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{DeleteRangeRequest, PutRequest, ResponseHeader};
use crate::proto::mvccpb::KeyValue;
use crate::proto::mvccpb::event::EventType;
use crate::proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};

pub(super) struct ElectionService {
    pub(super) contenders: Arc<Contenders>,
}

impl ElectionService {
    /// Returns once the caller is elected. A caller that is already queued updates its value
    /// (ELE-2).
    pub(super) async fn campaign(
        &self,
        call: Call<CampaignRequest>,
    ) -> Result<CampaignResponse, Status> {
        let Call { caller, message } = call;
        let CampaignRequest { name, lease, value } = message;
        let contenders = &self.contenders;
        let contender = contenders.enter(&caller, &name, lease, value.clone());
        let mut contender = contender.await.map_err(outer)?;
        if contender
            .previous
            .as_ref()
            .is_some_and(|before| *before != value)
        {
            let (key, created) = (&contender.place.key, contender.place.created);
            let put = self.put_value(&caller, key, created, contender.lease, value);
            put.await?;
        }
        // Unlike etcd, we fail if the caller's key is deleted while it waits.
        let turn = contenders.turn(&caller, &name, &mut contender, status::NOT_ELECTED);
        turn.await.map_err(outer)?;
        Ok(CampaignResponse {
            header: contender.header,
            leader: Some(LeaderKey {
                name,
                key: contender.place.key.clone(),
                rev: contender.place.created,
                lease: contender.lease,
            }),
        })
    }

    /// Changes the leader's value (ELE-4).
    pub(super) async fn proclaim(
        &self,
        call: Call<ProclaimRequest>,
    ) -> Result<ProclaimResponse, Status> {
        let Call { caller, message } = call;
        let leader = message.leader.ok_or(status::NO_LEADER_KEY)?;
        let (key, created, lease) = (&leader.key, leader.rev, leader.lease);
        let put = self.put_value(&caller, key, created, lease, message.value);
        Ok(ProclaimResponse { header: put.await? })
    }

    async fn put_value(
        &self,
        caller: &Caller,
        key: &Bytes,
        created: i64,
        lease: i64,
        value: Bytes,
    ) -> Result<Option<ResponseHeader>, Status> {
        let put = Op::RequestPut(PutRequest {
            key: key.clone(),
            value,
            lease,
            ..PutRequest::default()
        });
        let put = self.contenders.as_holder(caller, key, created, put);
        let reply = put.await.map_err(outer)?;
        if reply.succeeded {
            Ok(reply.header)
        } else {
            Err(status::NOT_ELECTED.into())
        }
    }

    /// Returns the leader's key and value (ELE-5).
    pub(super) async fn leader(&self, call: Call<LeaderRequest>) -> Result<LeaderResponse, Status> {
        let Call { caller, message } = call;
        let first = self.contenders.first(&caller, &message.name).await;
        let (kv, header) = first.map_err(outer)?;
        if kv.is_none() {
            return Err(status::NOBODY_ELECTED.into());
        }
        Ok(LeaderResponse { header, kv })
    }

    /// Deletes the leader's key if its create revision matches (ELE-7).
    pub(super) async fn resign(&self, call: Call<ResignRequest>) -> Result<ResignResponse, Status> {
        let Call { caller, message } = call;
        let leader = message.leader.ok_or(status::NO_LEADER_KEY)?;
        let delete = Op::RequestDeleteRange(DeleteRangeRequest {
            key: leader.key.clone(),
            ..DeleteRangeRequest::default()
        });
        let resigned = self
            .contenders
            .as_holder(&caller, &leader.key, leader.rev, delete);
        Ok(ResignResponse {
            header: resigned.await.map_err(outer)?.header,
        })
    }

    /// Streams the current leader's value, then every change of value or leader (ELE-6).
    pub(super) async fn observe(&self, call: Call<LeaderRequest>) -> Result<Streaming, Status> {
        let observer = |pipe| Observer {
            contenders: Arc::clone(&self.contenders),
            caller: call.caller,
            name: call.message.name,
            pipe,
        };
        Ok(Streaming::new(|pipe| observer(pipe).run()))
    }
}

/// One Observe stream.
struct Observer {
    contenders: Arc<Contenders>,
    caller: Caller,
    name: Bytes,
    pipe: Pipe,
}

impl Observer {
    async fn run(self) -> Result<(), Status> {
        tokio::select! {
            ended = self.follow() => ended.map_err(outer),
            () = self.contenders.shutdown.cancelled() => Err(status::STOPPED.into()),
        }
    }

    /// Follows each leader in turn.
    async fn follow(&self) -> Result<(), Status> {
        loop {
            let found = match self.contenders.first(&self.caller, &self.name).await {
                // A raft election is in progress.
                Err(error) if error.code() == Code::Unavailable => {
                    tokio::time::sleep(RETRY).await;
                    continue;
                }
                found => found?,
            };
            let (leader, header) = match found {
                (Some(leader), header) => (leader, header),
                (None, header) => match self.next_candidate(header).await? {
                    Some(found) => found,
                    None => continue,
                },
            };
            let key = leader.key.clone();
            let revision = header.as_ref().map_or(0, |header| header.revision);
            self.send(leader, header).await?;
            match self.follow_leader(key, revision + 1).await {
                Ok(()) => {}
                // The watch was compacted. Read the leader again.
                Err(error) if error.code() == Code::OutOfRange => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits for the first key in an empty queue. Returns `None` if the watch was compacted.
    async fn next_candidate(
        &self,
        header: Option<ResponseHeader>,
    ) -> Result<Option<(KeyValue, Option<ResponseHeader>)>, Status> {
        let (key, range_end) = range(&self.name);
        let from = header.as_ref().map_or(0, |header| header.revision) + 1;
        let watch = self.contenders.watch(&self.caller, key, range_end, from);
        let mut watch = watch.await;
        loop {
            let events = match watch.next().await {
                Ok((_, events)) => events,
                Err(error) if error.code() == Code::OutOfRange => return Ok(None),
                Err(error) => return Err(error),
            };
            let mut puts = events
                .into_iter()
                .filter(|event| event.r#type() == EventType::Put);
            if let Some(kv) = puts.next().and_then(|event| event.kv) {
                let header = self.contenders.kv.reader.header.header(kv.mod_revision);
                return Ok(Some((kv, header)));
            }
        }
    }

    /// Sends each new value of the leader until its key is deleted.
    async fn follow_leader(&self, key: Bytes, from: i64) -> Result<(), Status> {
        let watch = self.contenders.watch(&self.caller, key, Bytes::new(), from);
        let mut watch = watch.await;
        loop {
            let (revision, events) = watch.next().await?;
            for event in events {
                if event.r#type() == EventType::Delete {
                    return Ok(());
                }
                let header = self.contenders.kv.reader.header.header(revision);
                if let Some(kv) = event.kv {
                    self.send(kv, header).await?;
                }
            }
        }
    }

    async fn send(&self, kv: KeyValue, header: Option<ResponseHeader>) -> Result<(), Status> {
        let kv = Some(kv);
        self.pipe.send(&LeaderResponse { header, kv }).await
    }
}
