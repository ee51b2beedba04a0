//! Authorizes watches, both at creation and while they run.
//!
//! All watches go through here, including the internal ones of Lock and Election. A watch needs the
//! same permission as a range over its keys (AUT-29), even if the range is open-ended (etcd's
//! GHSA-xg4h-6gfc-h4m8). Once the permission is revoked, the watch gets no new events
//! ([`end_denied`]). Events that are already queued still arrive.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use tonic::{Result, Status};

use super::authorizer::Authorizer;
use super::caller::Caller;
use crate::api::rpc::status::{self, Refusal};
use crate::proto::etcdserverpb::WatchCreateRequest;
use crate::proto::etcdserverpb::watch_create_request::FilterType;
use crate::proto::mvccpb::{Event, KeyValue, event::EventType};
use crate::state::auth::{Access, Check, Permissions, no_leases};
use crate::state::watch::{Body, CreateRequest, Filters, Hub, Responses, StreamEnd, StreamHandle};

/// A watch that loses its permission is cancelled after this many ticks, unless the permission is
/// restored. That is long enough for a script to replace a role.
const GRACE_TICKS: u32 = 3;
const GRACE_TICK: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct Watches {
    pub(crate) hub: Arc<Hub>,
    pub(crate) authorizer: Arc<Authorizer>,
}

impl Watches {
    /// Watches a single range from `start_revision` on. Used by Lock and Election.
    pub(crate) async fn range(
        &self,
        caller: &Caller,
        (key, range_end): (Bytes, Bytes),
        start_revision: i64,
    ) -> RangeWatch {
        let (handle, responses) = self.hub.open_stream();
        let request = WatchCreateRequest {
            key,
            range_end,
            start_revision,
            ..WatchCreateRequest::default()
        };
        if let Err(refusal) = self.create(&handle, caller, request).await {
            // `RangeWatch::next` returns this refusal to the caller.
            handle.refuse(reason(refusal));
        }
        RangeWatch {
            _handle: handle,
            responses,
        }
    }

    /// Adds a watcher to a stream if the caller may read the range.
    pub(crate) async fn create(
        &self,
        handle: &StreamHandle,
        caller: &Caller,
        request: WatchCreateRequest,
    ) -> Result<(), Refusal> {
        let mut request = create_request(request);
        // As in etcd, a negative start revision is reported before a missing permission.
        if request.start_revision < 0 {
            handle.create(request);
            return Ok(());
        }
        let principal = self.authorizer.recognise(caller).await?;
        // The empty key is treated as `\0`, the smallest valid key.
        let key = std::cmp::max(&request.key[..], b"\0");
        principal.check(|check| check.keys(Access::Read, key, &request.range_end))?;
        // Record the certificate's user, in case authentication is enabled later.
        let certified = || caller.common_name().map(Arc::from);
        request.owner = principal.user().or_else(certified);
        handle.create(request);
        // The permission may have been revoked between the check and the watcher's creation.
        if self.authorizer.has_changed_since(&principal) {
            // Load the permissions inside the closure, which runs under the hub's lock.
            // Permissions loaded earlier could be stale, and resume a watcher that the apply
            // thread has just suspended.
            self.hub.review(&|user, key, range_end| {
                may_watch(&self.authorizer.permissions(), user, key, range_end)
            });
        }
        Ok(())
    }
}

/// Formats the cancel reason as etcd does, like a gRPC error in Go.
pub(crate) fn reason(refusal: Refusal) -> Arc<str> {
    let code = status::code_name(refusal.code);
    format!("rpc error: code = {code} desc = {}", refusal.text).into()
}

/// Suspends the watches that these permissions forbid. They are cancelled a few seconds later
/// unless the permission is restored. Called by the apply thread.
pub(crate) fn end_denied(hub: &Hub, permissions: &Permissions) {
    hub.review(&|user, key, range_end| may_watch(permissions, user, key, range_end));
}

/// Cancels watches whose permission was not restored in time. Runs until the hub is dropped.
pub(crate) async fn cancel_suspended(hub: Weak<Hub>) {
    loop {
        tokio::time::sleep(GRACE_TICK).await;
        let Some(hub) = hub.upgrade() else { return };
        hub.tick_suspended(GRACE_TICKS);
    }
}

fn may_watch(
    permissions: &Permissions,
    user: Option<&str>,
    key: &[u8],
    range_end: &[u8],
) -> Result<(), Arc<str>> {
    let check = Check {
        permissions,
        user,
        auth_revision: permissions.revision(),
        leases: no_leases(),
    };
    let may_read = check.keys(Access::Read, key, range_end);
    may_read.map_err(|denied| reason(denied.into()))
}

/// The events of one range. Dropping it ends the watch.
pub(crate) struct RangeWatch {
    _handle: StreamHandle,
    responses: Responses,
}

impl RangeWatch {
    /// Waits for an event of this type and returns its record, or `None` if the watch is compacted.
    pub(crate) async fn find(mut self, kind: EventType) -> Result<Option<KeyValue>> {
        while let Some((_, events)) = self.next().await? {
            if let Some(event) = events.into_iter().find(|event| event.r#type() == kind) {
                return Ok(event.kv);
            }
        }
        Ok(None)
    }

    /// Returns a revision and all new events up to it, or `None` if the watch is compacted.
    ///
    /// # Errors
    /// Fails if the caller may not read the range, or the server stops.
    pub(crate) async fn next(&mut self) -> Result<Option<(i64, Vec<Event>)>> {
        loop {
            let response = self.responses.recv().await.map_err(|end| match end {
                // `LOGIN_REQUIRED` asks a client to resume its watch. Clients do not resume Lock or
                // Campaign calls, so return a final error instead.
                StreamEnd::LoginRequired => status::PERMISSION_DENIED.into(),
                end => end_status(end),
            })?;
            match response.body {
                Body::Events { events, .. } => {
                    let events = events.into_iter().map(Event::decode);
                    let events = events.collect::<Result<Vec<_>, _>>();
                    let events = events.map_err(|_| status::RECORD_DAMAGED)?;
                    return Ok(Some((response.revision, events)));
                }
                Body::Created | Body::Progress => {}
                Body::Compacted { .. } => return Ok(None),
                Body::Denied(_) => return Err(status::PERMISSION_DENIED.into()),
                Body::Refused(error) => return Err(Status::unknown(error.to_string())),
                Body::Canceled => return Err(status::WATCH_CANCELED.into()),
            }
        }
    }
}

fn create_request(request: WatchCreateRequest) -> CreateRequest {
    let has = |filter: FilterType| request.filters.contains(&(filter as i32));
    CreateRequest {
        filters: Filters {
            no_put: has(FilterType::Noput),
            no_delete: has(FilterType::Nodelete),
        },
        key: request.key,
        range_end: request.range_end,
        start_revision: request.start_revision,
        progress_notify: request.progress_notify,
        prev_kv: request.prev_kv,
        watch_id: request.watch_id,
        fragment: request.fragment,
        owner: None,
    }
}

/// On these errors, clients reconnect and resume their watches.
pub(crate) fn end_status(end: StreamEnd) -> Status {
    match end {
        StreamEnd::Stopped => status::STOPPED.into(),
        StreamEnd::HistoryFailed => status::HISTORY_FAILED.into(),
        StreamEnd::LoginRequired => status::LOGIN_REQUIRED.into(),
    }
}
