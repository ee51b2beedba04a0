//! Reads the requests of a keep-alive stream, and injects their faults.
//!
//! This is not part of [`LeaseService`], because the faults themselves use that service.

use std::sync::Arc;

use futures_util::stream::{self, StreamExt as _};
use tokio_util::sync::CancellationToken;
use tonic::Result;

use super::LeaseService;
use crate::api::rpc::access::Call;
use crate::api::rpc::faults::Faults;
use crate::api::rpc::grpc::Streaming;
use crate::api::rpc::status;
use crate::proto::etcdserverpb::LeaseKeepAliveRequest;

const PATH: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

pub(crate) struct KeepAliveService {
    pub(crate) lease: Arc<LeaseService>,
    pub(crate) faults: Faults,
    pub(crate) shutdown: CancellationToken,
}

impl KeepAliveService {
    pub(crate) async fn lease_keep_alive(&self, call: Call<()>) -> Result<Streaming> {
        let (lease, faults, caller) = (self.lease.clone(), self.faults.clone(), call.caller);
        let shutdown = self.shutdown.child_token();
        Ok(Streaming::new(|pipe| async move {
            let ids = stream::try_unfold((), |()| async {
                let Some(request) = pipe.receive::<LeaseKeepAliveRequest>().await? else {
                    return Ok(None);
                };
                faults.before_request(PATH, &caller, &request).await?;
                Ok(Some((request.id, ())))
            });
            // Clients never end this stream, so a stopping member would wait for it in vain.
            let renewing = lease.keep_alive(&caller, faults.withhold(ids.boxed()), &pipe);
            let ended = shutdown.run_until_cancelled(renewing).await;
            ended.ok_or(status::STOPPED)?
        }))
    }
}
