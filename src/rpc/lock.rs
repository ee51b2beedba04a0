//! The Lock service. The oldest key under a name holds the lock. [`super::contenders`] implements
//! the queue.

use std::sync::Arc;

use bytes::Bytes;
use tonic::Status;

use super::caller::Call;
use super::contenders::{Contenders, outer};
use super::status;
use crate::proto::etcdserverpb::DeleteRangeRequest;
use crate::proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};

pub(super) struct LockService {
    pub(super) contenders: Arc<Contenders>,
}

impl LockService {
    /// Returns once the lock is acquired. It is held as long as the returned key exists (LCK-10).
    pub(super) async fn lock(&self, call: Call<LockRequest>) -> Result<LockResponse, Status> {
        let Call { caller, message } = call;
        let LockRequest { name, lease } = message;
        let contenders = &self.contenders;
        let contender = contenders.enter(&caller, &name, lease, Bytes::new());
        let mut contender = contender.await.map_err(outer)?;
        let expired = status::SESSION_EXPIRED;
        let turn = contenders.turn(&caller, &name, &mut contender, expired);
        Ok(LockResponse {
            header: turn.await.map_err(outer)?,
            key: contender.place.key.clone(),
        })
    }

    /// Deletes the key without checking its owner (LCK-9).
    pub(super) async fn unlock(&self, call: Call<UnlockRequest>) -> Result<UnlockResponse, Status> {
        let Call { caller, message } = call;
        let message = DeleteRangeRequest {
            key: message.key,
            ..DeleteRangeRequest::default()
        };
        let deleted = self.contenders.kv.delete_range(Call { caller, message });
        Ok(UnlockResponse {
            header: deleted.await.map_err(outer)?.message.header,
        })
    }
}
