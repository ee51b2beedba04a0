//! The Election service. The oldest key under a name is the leader, and holds the value that the
//! leader has proclaimed. [`super::contenders`] implements the queue.
//!
//! The table in `src/proto/methods.rs` names each method's function, and `src/api/rpc/api.rs`
//! dispatches the calls.

use std::sync::Arc;

use bytes::Bytes;
use tonic::{Code, Result};

use super::contenders::{Contenders, RETRY, delete, if_created_at, outer, put};
use crate::api::rpc::access::{Call, Caller, contender_range};
use crate::api::rpc::grpc::{Pipe, Streaming};
use crate::api::rpc::status::{self, refuse_if};
use crate::proto::etcdserverpb::ResponseHeader;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::mvccpb::event::EventType;
use crate::proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};

impl Contenders {
    /// Returns once the caller is elected. If it is already queued, its value is updated (ELE-2).
    pub(crate) async fn campaign(
        self: &Arc<Self>,
        call: Call<CampaignRequest>,
    ) -> Result<CampaignResponse> {
        let Call { caller, message } = call;
        let CampaignRequest { name, lease, value } = message;
        let contender = self.enter(&caller, &name, lease, Some(value));
        let mut contender = contender.await.map_err(outer)?;
        let leader = LeaderKey {
            name: name.clone(),
            key: contender.key.clone(),
            rev: contender.created,
            lease: contender.lease,
        };
        // Unlike etcd, we fail if the caller's key is deleted while it waits.
        let turn = self.turn(&caller, &name, &mut contender, status::NOT_ELECTED);
        turn.await.map_err(outer)?;
        Ok(CampaignResponse {
            header: contender.header,
            leader: Some(leader),
        })
    }

    /// Changes the leader's value (ELE-4).
    pub(crate) async fn proclaim(&self, call: Call<ProclaimRequest>) -> Result<ProclaimResponse> {
        let Call { caller, message } = call;
        let leader = message.leader.ok_or(status::NO_LEADER_KEY)?;
        let put = put(&leader.key, message.value, leader.lease);
        let txn = if_created_at(&leader.key, leader.rev, put);
        let reply = self.txn(&caller, txn).await.map_err(outer)?;
        refuse_if(!reply.succeeded, status::NOT_ELECTED)?;
        let header = reply.header;
        Ok(ProclaimResponse { header })
    }

    /// Returns the leader's key and value (ELE-5).
    pub(crate) async fn leader(&self, call: Call<LeaderRequest>) -> Result<LeaderResponse> {
        let Call { caller, message } = call;
        let (kv, header) = self.first(&caller, &message.name).await.map_err(outer)?;
        refuse_if(kv.is_none(), status::NOBODY_ELECTED)?;
        Ok(LeaderResponse { header, kv })
    }

    /// Deletes the leader's key if its create revision matches (ELE-7).
    pub(crate) async fn resign(&self, call: Call<ResignRequest>) -> Result<ResignResponse> {
        let Call { caller, message } = call;
        let leader = message.leader.ok_or(status::NO_LEADER_KEY)?;
        let delete = Op::RequestDeleteRange(delete(&leader.key));
        let txn = if_created_at(&leader.key, leader.rev, delete);
        let header = self.txn(&caller, txn).await.map_err(outer)?.header;
        Ok(ResignResponse { header })
    }

    /// Streams the current leader's value, then every change of value or leader (ELE-6).
    pub(crate) async fn observe(self: &Arc<Self>, call: Call<LeaderRequest>) -> Result<Streaming> {
        let service = Arc::clone(self);
        Ok(Streaming::new(|pipe| async move {
            loop {
                let term = service.follow_leader(&call.caller, &call.message.name, &pipe);
                tokio::select! {
                    ended = term => ended.map_err(outer)?,
                    () = service.shutdown.cancelled() => return Err(status::STOPPED.into()),
                }
            }
        }))
    }

    /// Sends each value that the election's current leader proclaims. Returns when the leader must
    /// be read again, because its key was deleted, a watch was compacted, or a raft election is in
    /// progress.
    async fn follow_leader(&self, caller: &Caller, name: &Bytes, pipe: &Pipe) -> Result<()> {
        let (mut kv, mut header) = match self.first(caller, name).await {
            Err(error) if error.code() == Code::Unavailable => {
                tokio::time::sleep(RETRY).await;
                return Ok(());
            }
            found => found?,
        };
        let after = |header: Option<ResponseHeader>| header.unwrap_or_default().revision + 1;
        let headers = &self.kv.reader.header;
        if kv.is_none() {
            let watch = self
                .watches
                .range(caller, contender_range(name), after(header))
                .await;
            kv = watch.find(EventType::Put).await?;
            header = kv.as_ref().and_then(|kv| headers.at(kv.mod_revision));
        }
        let Some(leader) = &kv else { return Ok(()) };
        let key = (leader.key.clone(), Bytes::new());
        pipe.send(&LeaderResponse { header, kv }).await?;
        let mut watch = self.watches.range(caller, key, after(header)).await;
        while let Some((revision, events)) = watch.next().await? {
            for event in events {
                if event.r#type() == EventType::Delete {
                    return Ok(());
                }
                let (header, kv) = (headers.at(revision), event.kv);
                pipe.send(&LeaderResponse { header, kv }).await?;
            }
        }
        Ok(())
    }
}
