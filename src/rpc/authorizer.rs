//! Who calls, and whether they may: the one place at the edge that knows.
//!
//! Turns what a [`Caller`] has shown, a token or a certificate, into a user, and
//! has `auth` check what is asked for against the permissions as they are
//! published. Commands are only signed here ([`Authorizer::origin`]): whether
//! they may be carried out is decided when they are applied, by the same checks,
//! on every member alike. While authentication is off all of this comes to one
//! look at the published permissions.

use std::sync::Arc;
use std::time::Duration;

use super::caller::Caller;
use super::status::{self, Refusal};
use crate::auth::{Check, Denied, Identity, Permissions, Tokens, no_leases};
use crate::consensus::Consensus;
use crate::machine::Published;
use crate::machine::command::Origin;

/// What a method needs while authentication is on. Every method has one in
/// [`super::api`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Right {
    /// Nothing (AUT-38).
    Anybody,
    /// Somebody who has signed in, whoever (AUT-39).
    User,
    /// The role root (AUT-40).
    Root,
    /// It depends on the message: the service asks, or the machine.
    Content,
}

pub struct Authorizer {
    published: Arc<Published>,
    tokens: Arc<Tokens>,
    consensus: Consensus,
}

/// How long a refusal waits for what this member may not have applied yet. Without
/// a leader it stands.
const CATCH_UP: Duration = Duration::from_secs(1);

impl Authorizer {
    pub fn new(published: Arc<Published>, tokens: Arc<Tokens>, consensus: Consensus) -> Authorizer {
        Authorizer {
            published,
            tokens,
            consensus,
        }
    }

    /// Who calls, as of now.
    ///
    /// # Errors
    /// A token has come and is nobody's.
    pub async fn recognise(&self, caller: &Caller) -> Result<Principal, Refusal> {
        if !self.published.permissions().is_enabled() {
            return Ok(Principal(None));
        }
        let signed = match caller.token() {
            None => None,
            Some(token) => {
                let revision = || self.published.permissions().revision();
                // Boxed, so that calls without a token need not carry what it keeps.
                let identity = Box::pin(self.tokens.identify(token, revision)).await;
                Some(identity.ok_or(status::INVALID_AUTH_TOKEN)?)
            }
        };
        // As of now: finding out whose a token is may have taken time.
        let permissions = Arc::clone(&self.published.permissions());
        let certified = || {
            let name = caller.common_name()?;
            Some(Identity {
                user: name.into(),
                auth_revision: permissions.revision(),
            })
        };
        let identity = signed.or_else(certified);
        Ok(Principal(Some(Box::new(Known {
            identity,
            permissions,
            published: Arc::clone(&self.published),
        }))))
    }

    /// The name of whoever calls, as far as it is known at once, for logs.
    pub(super) fn name(&self, caller: &Caller) -> Option<Arc<str>> {
        match caller.token() {
            Some(token) => self.tokens.user(token),
            None => caller.common_name().map(Arc::from),
        }
    }

    /// As of now.
    pub fn permissions(&self) -> Arc<Permissions> {
        Arc::clone(&self.published.permissions())
    }

    /// Whether the permissions are no longer those by which a caller was recognised.
    pub(super) fn has_changed_since(&self, principal: &Principal) -> bool {
        let permissions = self.published.permissions();
        match &principal.0 {
            None => permissions.is_enabled(),
            Some(known) => !Arc::ptr_eq(&known.permissions, &permissions),
        }
    }

    /// On whose behalf a command is proposed.
    pub async fn origin(&self, caller: &Caller) -> Result<Origin, Refusal> {
        let Principal(Some(known)) = self.recognise(caller).await? else {
            return Ok(Origin::Anybody);
        };
        Ok(known.identity.map_or(Origin::Anybody, Origin::User))
    }

    /// Refuses a caller without `right`. What was granted through another member
    /// counts, though it may not have been applied here.
    pub(super) async fn require(&self, right: Right, caller: &Caller) -> Result<(), Refusal> {
        if matches!(right, Right::Anybody | Right::Content) {
            return Ok(());
        }
        let Err(denied) = self.recognise(caller).await?.require(right) else {
            return Ok(());
        };
        let barrier = Box::pin(self.consensus.read_barrier());
        let caught_up = tokio::time::timeout(CATCH_UP, barrier);
        if !matches!(caught_up.await, Ok(Ok(()))) {
            return Err(denied.into());
        }
        Ok(self.recognise(caller).await?.require(right)?)
    }
}

/// A caller who has been recognised at one moment, with the permissions of that
/// moment. Nothing while authentication is off: then everybody may do everything.
pub struct Principal(Option<Box<Known>>);

struct Known {
    /// `None`: nobody has signed in.
    identity: Option<Identity>,
    permissions: Arc<Permissions>,
    published: Arc<Published>,
}

impl Principal {
    /// The name, if somebody has signed in.
    pub(super) fn user(&self) -> Option<Arc<str>> {
        let identity = self.0.as_ref()?.identity.as_ref()?;
        Some(Arc::clone(&identity.user))
    }

    /// Refuses a caller without `right`.
    pub(super) fn require(&self, right: Right) -> Result<(), Denied> {
        self.check(|check| match right {
            Right::Anybody | Right::Content => Ok(()),
            Right::User => check.user(),
            Right::Root => check.root(),
        })
    }

    /// Whether the caller is root, or authentication is off.
    pub(super) fn is_unrestricted(&self) -> bool {
        self.require(Right::Root).is_ok()
    }

    /// Refuses what the caller may not.
    pub(super) fn check<E>(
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

    /// Fails if users or roles have changed during the call. Unlike
    /// [`Principal::confirm`] it accepts a JWT from before the last change, as etcd
    /// does for leases (`checkLeaseRenew` in etcdserver/v3_server.go).
    pub(super) fn confirm_unchanged(&self) -> Result<(), Denied> {
        match &self.0 {
            Some(known)
                if known.permissions.revision() != known.published.permissions().revision() =>
            {
                Err(Denied::OldRevision)
            }
            _ => Ok(()),
        }
    }

    /// Whether what was allowed still is, as far as users and roles have not
    /// changed. To be asked before anything that was read goes out (GEN-25).
    pub(super) fn confirm(&self) -> Result<(), Denied> {
        let Some(Known {
            identity: Some(identity),
            published,
            ..
        }) = self.0.as_deref()
        else {
            return Ok(());
        };
        if identity.auth_revision == published.permissions().revision() {
            Ok(())
        } else {
            Err(Denied::OldRevision)
        }
    }
}
