//! Identifies callers and checks their permissions.
//!
//! A token or a certificate identifies a user, and `auth` checks the request against the
//! permissions that the state machine has published. Commands (requests that go through the raft
//! log) are not checked here, just tagged with their user. The machine authorizes a command when
//! applying it, so all members reach the same decision. With authentication off, the only cost is
//! one atomic load of the published permissions.

use std::sync::Arc;
use std::time::Duration;

use futures_util::TryFutureExt as _;
use tonic::{Result, Status};

use super::caller::Caller;
use crate::api::rpc::status::{self, Refusal};
use crate::api::rpc::timing::{CallStep, RequestKind, Timer};
use crate::cluster::consensus::{Consensus, ProposeError};
use crate::formats::entries::ClientTag;
use crate::state::auth::{AuthInfo, Check, Denied, Permissions, Tokens, no_leases};
use crate::state::machine::command::{Origin, Request};
use crate::state::machine::reply::CommandReport;
use crate::state::machine::{CommandError, Published};

/// The permission that a method needs while authentication is on. `Anybody`, `User` and `Root` are
/// decided before the method runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Right {
    /// No credentials are needed (AUT-38).
    Anybody,
    /// Any authenticated user (AUT-39).
    User,
    /// The `root` role (AUT-40).
    Root,
    /// Access to the keys that the request touches. A read is checked after the read barrier. A
    /// write is checked when it is applied.
    Keys,
    /// The `root` role, checked when the command is applied.
    RootAtApply,
    /// The method checks the permission itself. Either the rule depends on the request, or another
    /// check must come first to match etcd's order of errors.
    InMethod,
    /// The call must come through the web console, even while authentication is off. The
    /// method checks the user.
    Console,
}

pub struct Authorizer {
    published: Arc<Published>,
    tokens: Arc<Tokens>,
    consensus: Consensus,
}

/// How long this member may spend catching up with the leader before it refuses a caller.
const CATCH_UP: Duration = Duration::from_secs(1);

impl Authorizer {
    pub fn new(published: Arc<Published>, tokens: Arc<Tokens>, consensus: Consensus) -> Authorizer {
        Authorizer {
            published,
            tokens,
            consensus,
        }
    }

    /// Resolves the caller's credentials with the current permissions.
    ///
    /// # Errors
    /// Fails if the token is invalid.
    pub async fn recognise(&self, caller: &Caller) -> Result<Principal, Refusal> {
        if !self.published.permissions().is_enabled() {
            return Ok(Principal(None));
        }
        let mut identity = None;
        if let Some(token) = caller.token() {
            let revision = || self.published.permissions().revision();
            // Boxed, to keep the futures of calls without a token small.
            let signed = Box::pin(self.tokens.identify(token, revision)).await;
            identity = Some(signed.ok_or(status::INVALID_AUTH_TOKEN)?);
        }
        // Reload the permissions, which may have changed while we waited for the token check.
        let permissions = self.permissions();
        if let Some(name) = caller.common_name() {
            identity.get_or_insert_with(|| AuthInfo {
                user: name.into(),
                auth_revision: permissions.revision(),
            });
        }
        Ok(Principal(Some(Box::new(Recognised {
            identity,
            permissions,
            published: Arc::clone(&self.published),
        }))))
    }

    /// The caller's name for logs, if it is known without waiting.
    pub(in crate::api::rpc) fn name(&self, caller: &Caller) -> Option<String> {
        match caller.token() {
            Some(token) => self.tokens.user(token).as_deref().map(String::from),
            None => caller.common_name().map(String::from),
        }
    }

    pub fn permissions(&self) -> Arc<Permissions> {
        Arc::clone(&self.published.permissions())
    }

    /// Whether the permissions have changed since the caller was recognised.
    pub(in crate::api::rpc) fn has_changed_since(&self, principal: &Principal) -> bool {
        let permissions = self.published.permissions();
        match &principal.0 {
            None => permissions.is_enabled(),
            Some(known) => !Arc::ptr_eq(&known.permissions, &permissions),
        }
    }

    /// The user to record in the caller's commands.
    pub async fn origin(&self, caller: &Caller) -> Result<Origin, Refusal> {
        let Principal(Some(known)) = self.recognise(caller).await? else {
            return Ok(Origin::Anybody);
        };
        Ok(known.identity.map_or(Origin::Anybody, Origin::User))
    }

    /// Proposes a command on the caller's behalf, and records its duration under the label `kind`.
    pub(in crate::api::rpc) fn propose<R: Request>(
        &self,
        caller: &Caller,
        kind: RequestKind,
        request: R,
    ) -> impl Future<Output = Result<R::Reply, WriteRefusal>> {
        self.propose_reported(caller, None, kind, request)
            .map_ok(|(reply, _)| reply)
    }

    /// Like [`Authorizer::propose`], and also returns the machine's report, with which the caller
    /// must complete the reply.
    pub(in crate::api::rpc) async fn propose_reported<R: Request>(
        &self,
        caller: &Caller,
        client: Option<ClientTag>,
        kind: RequestKind,
        request: R,
    ) -> Result<(R::Reply, Option<Box<CommandReport>>), WriteRefusal> {
        let timer = Timer::request(kind);
        if caller.token.is_some()
            && self.consensus.redirects_clients()
            && self.name(caller).is_none()
        {
            // The token may be newer than this member's state. Wait where the call can be sent away.
            let passed = Box::pin(self.consensus.client_read_barrier()).await;
            passed.map_err(|_| WriteRefusal::Proposal(ProposeError::NoLeader))?;
        }
        let origin = self.origin(caller).await.map_err(WriteRefusal::Token)?;
        let proposal = self.consensus.propose_reported(origin, client, request);
        let reply = proposal.await.map_err(WriteRefusal::Proposal)?;
        CallStep::Applied.done();
        timer.succeed();
        Ok(reply)
    }

    /// Refuses a caller that lacks `right`. Before refusing, waits for a read barrier and checks
    /// again, because the permission may just have been granted through another member.
    pub(in crate::api::rpc) async fn require(
        &self,
        right: Right,
        caller: &Caller,
    ) -> Result<(), Refusal> {
        if right == Right::Console && !caller.is_console() {
            return Err(status::CONSOLE_ONLY);
        }
        if !matches!(right, Right::User | Right::Root) {
            return Ok(());
        }
        let Err(denied) = self.recognise(caller).await?.require(right) else {
            return Ok(());
        };
        if !Box::pin(self.catch_up()).await {
            return Err(denied.into());
        }
        Ok(self.recognise(caller).await?.require(right)?)
    }

    /// Waits briefly until this member has applied all acknowledged changes of permissions. Returns
    /// whether it has.
    pub(in crate::api::rpc) async fn catch_up(&self) -> bool {
        let barrier = tokio::time::timeout(CATCH_UP, self.consensus.read_barrier());
        matches!(barrier.await, Ok(Ok(())))
    }
}

/// The step of [`Authorizer::propose`] that failed.
pub(crate) enum WriteRefusal {
    Token(Refusal),
    Proposal(ProposeError),
}

impl WriteRefusal {
    /// The state machine's reason, if it has rejected the command.
    pub(crate) fn rejection(&self) -> Option<&CommandError> {
        match self {
            WriteRefusal::Proposal(ProposeError::Rejected(error)) => Some(error),
            _ => None,
        }
    }
}

impl From<WriteRefusal> for Status {
    fn from(refusal: WriteRefusal) -> Status {
        match refusal {
            WriteRefusal::Token(refusal) => refusal.into(),
            WriteRefusal::Proposal(error) => status::of_request(error),
        }
    }
}

/// An identified caller, with the permissions in force when it was identified. While authentication
/// is off, it holds `None` and passes every check.
pub struct Principal(Option<Box<Recognised>>);

struct Recognised {
    /// `None` for an anonymous caller.
    identity: Option<AuthInfo>,
    permissions: Arc<Permissions>,
    published: Arc<Published>,
}

impl Principal {
    /// `None` for an anonymous caller.
    pub(in crate::api::rpc) fn user(&self) -> Option<Arc<str>> {
        let identity = self.0.as_ref()?.identity.as_ref()?;
        Some(Arc::clone(&identity.user))
    }

    pub(in crate::api::rpc) fn require(&self, right: Right) -> Result<(), Denied> {
        self.check(|check| match right {
            Right::Anybody
            | Right::Keys
            | Right::RootAtApply
            | Right::InMethod
            | Right::Console => Ok(()),
            Right::User => check.user(),
            Right::Root => check.root(),
        })
    }

    /// Whether the caller is root, or authentication is off.
    pub(in crate::api::rpc) fn is_unrestricted(&self) -> bool {
        self.require(Right::Root).is_ok()
    }

    /// Runs `check` unless authentication is off.
    pub(in crate::api::rpc) fn check<E>(
        &self,
        check: impl FnOnce(&Check<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let Some(known) = &self.0 else {
            return Ok(());
        };
        let identity = known.identity.as_ref();
        check(&Check {
            permissions: &known.permissions,
            user: identity.map(|identity| &*identity.user),
            auth_revision: identity.map_or(0, |identity| identity.auth_revision),
            leases: no_leases(),
        })
    }

    /// Fails if users or roles have changed during the call. Unlike [`Principal::confirm`], it
    /// accepts a JWT that was issued before the latest auth change. etcd does the same for leases
    /// (`checkLeaseRenew` in etcdserver/v3_server.go).
    pub(in crate::api::rpc) fn confirm_unchanged(&self) -> Result<(), Denied> {
        self.confirm_revision(|known| Some(known.permissions.revision()))
    }

    /// Fails if users or roles have changed since the caller was recognised, or since its JWT was
    /// issued. This check must pass before the result of a read is sent (GEN-25).
    pub(in crate::api::rpc) fn confirm(&self) -> Result<(), Denied> {
        self.confirm_revision(|known| Some(known.identity.as_ref()?.auth_revision))
    }

    fn confirm_revision(&self, seen: fn(&Recognised) -> Option<u64>) -> Result<(), Denied> {
        let Some(known) = &self.0 else { return Ok(()) };
        let is_current =
            seen(known).is_none_or(|seen| seen == known.published.permissions().revision());
        is_current.then_some(()).ok_or(Denied::OldRevision)
    }
}
