//! Undoes changes on this member, for the console's restore and for `stele reset`. It writes through
//! the KV service, so that permissions and quotas apply.

use tonic::{Result, Status};

use super::kv::KvService;
use super::lease::LeaseService;
use crate::api::rpc::access::{Call, Caller};
use crate::api::undo::{Repair, Undo, UndoTarget, UndoTotals};
use crate::proto::etcdserverpb::{LeaseTimeToLiveRequest, TxnRequest};

pub(crate) struct LocalUndo<'a> {
    pub(crate) kv: &'a KvService,
    pub(crate) lease: &'a LeaseService,
    pub(crate) caller: &'a Caller,
}

impl LocalUndo<'_> {
    pub(crate) async fn run(self, repairs: Vec<Repair>) -> Result<UndoTotals> {
        // Use only half of the request size limit, to leave room for the rest of the command.
        let (max_ops, max_bytes) = (self.kv.max_txn_ops, self.kv.max_request_bytes / 2);
        let mut undo = Undo::new(self, max_ops, max_bytes);
        for repair in repairs {
            undo.push(repair).await?;
        }
        undo.finish().await
    }
}

impl UndoTarget for LocalUndo<'_> {
    type Error = Status;

    async fn txn(&mut self, message: TxnRequest) -> Result<bool> {
        let caller = self.caller.clone();
        let response = self.kv.own_txn(Call { caller, message }).await?;
        Ok(response.message.succeeded)
    }

    async fn has_lease(&mut self, id: i64) -> Result<bool> {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        Ok(self.lease.times.time_to_live(request).await?.ttl >= 0)
    }
}
