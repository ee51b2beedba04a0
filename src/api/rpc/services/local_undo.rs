//! Undoes changes on this member, for the console's restore and for `stele reset`. It writes through
//! the KV service, so that permissions and quotas apply.

use tonic::{Result, Status};

use super::kv::KvService;
use crate::api::rpc::access::{Call, Caller};
use crate::api::rpc::responses::KvReader;
use crate::api::rpc::services::WriteSource;
use crate::api::undo::{Repair, Undo, UndoTarget, UndoTotals};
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
        let call = Call { caller, message };
        let response = self.kv.txn_of(WriteSource::ServerTxn, call).await?;
        Ok(response.message.succeeded)
    }

    /// Does not ask the leader. Short leases would expire during a round trip for each.
    async fn has_lease(&mut self, id: i64) -> Result<bool> {
        let read = |reader: &KvReader, id: &_| Ok(table::is_stored(reader.store.engine(), *id)?);
        self.kv.reader.short_read(&id, read).await
    }
}
