//! Undoes changes on this member, for the console's restore and for `stele reset`. It writes through
//! the KV service, so that permissions and quotas apply.

use tonic::{Result, Status};

use super::kv::KvService;
use crate::api::rpc::access::{Call, Caller};
use crate::api::rpc::responses::KvReader;
use crate::api::rpc::services::WriteSource;
use crate::api::undo::{Repair, RepairOutcome, Undo, UndoTarget, UndoTotals};
use crate::proto::etcdserverpb::TxnRequest;
use crate::state::lease::table;

pub(crate) struct LocalUndo<'a> {
    pub(crate) kv: &'a KvService,
    pub(crate) caller: &'a Caller,
}

impl LocalUndo<'_> {
    pub(crate) async fn run(self, repairs: Vec<Repair>) -> Result<UndoTotals> {
        // Use only half of the request size limit, to leave room for the rest of the command.
        let (max_ops, max_bytes) = (self.kv.max_txn_ops, self.kv.max_request_bytes / 2);
        let kv = self.kv;
        let mut undo = Undo::new(self, max_ops, max_bytes);
        for mut repair in repairs {
            // Only a reset puts leased keys back, and their lease may have ended meanwhile.
            let lease = repair.old.as_ref().map_or(0, |(_, lease)| *lease);
            if repair.skip.is_none() && lease != 0 && !has_lease(kv, lease).await? {
                repair.skip = Some(RepairOutcome::Leased);
            }
            undo.push(repair).await?;
        }
        undo.finish().await
    }
}

/// Does not ask the leader. Short leases would expire during a round trip for each.
async fn has_lease(kv: &KvService, id: i64) -> Result<bool> {
    let read = |reader: &KvReader, id: &_| Ok(table::is_stored(reader.store.engine(), *id)?);
    kv.reader.short_read(&id, read).await
}

impl UndoTarget for LocalUndo<'_> {
    type Error = Status;

    async fn txn(&mut self, message: TxnRequest) -> Result<bool> {
        let caller = self.caller.clone();
        let call = Call { caller, message };
        let response = self.kv.txn_of(WriteSource::ServerTxn, call).await?;
        Ok(response.message.succeeded)
    }
}
