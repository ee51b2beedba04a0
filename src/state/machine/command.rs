//! The commands of the replicated state machine, and their replies.
//!
//! Requests are typed: proposing a `PutRequest` yields a `PutResponse`. The module `entries`
//! encodes them for the raft log. A [`CommandError`] is the same on every member, so it is a reply
//! and does not stop the member.

use std::borrow::Cow;

use thiserror::Error;

pub use crate::proto::command::auth_change::Change as AuthChangeKind;
pub use crate::proto::command::command::Body;
pub use crate::proto::command::member_change::Kind as MemberChangeKind;
pub use crate::proto::command::{
    AuthChange, Command, Header, LeaseCheckpoint, LeaseCheckpoints, LeaseExpiry, Login,
    MemberChange, Publish,
};
pub(crate) use crate::proto::command::{Downgrade, Version};
use crate::proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, CompactionRequest, CompactionResponse, DeleteRangeRequest,
    DeleteRangeResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest,
    LeaseRevokeResponse, Member, PutRequest, PutResponse, TxnRequest, TxnResponse,
};
use crate::proto::space::{Quota, QuotaRemoveRequest};
use crate::state::auth::{AuthError, AuthInfo, Denied};
use crate::state::lease::table::GrantError;
use crate::state::mvcc;
use crate::state::storage::StorageError;

/// On whose behalf a command is proposed. Permissions are checked when it is applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// The member itself, which needs no permissions.
    Member,
    User(AuthInfo),
    /// An unauthenticated client. While auth is disabled, that is every client.
    Anybody,
}

impl Origin {
    /// Builds the command's header. The proposer uses `id` to recognise its reply.
    pub fn header(self, id: u64) -> Header {
        let mut header = Header {
            id,
            ..Header::default()
        };
        match self {
            Origin::Member => header.is_member = true,
            Origin::User(identity) => {
                header.username = identity.user.to_string();
                header.auth_revision = identity.auth_revision;
            }
            Origin::Anybody => {}
        }
        header
    }
}

impl Header {
    /// The bytes of a user's or role's name in this command.
    pub fn name<'a>(&self, name: &'a str) -> Cow<'a, [u8]> {
        match self.has_wide_names {
            true => name.chars().map(|wide| wide as u8).collect(),
            false => name.as_bytes().into(),
        }
    }
}

/// The result of a successful command. Its headers contain only `revision`; `rpc` adds the ids and
/// the term to the outermost one (GEN-5).
#[derive(Debug)]
pub enum Reply {
    Put(PutResponse),
    DeleteRange(Deletion),
    Txn(TxnResponse),
    Compaction(CompactionResponse),
    LeaseGrant(LeaseGrantResponse),
    LeaseRevoke(LeaseRevokeResponse),
    Alarm(AlarmResponse),
    /// All members after the change, ordered by id (CLU-2).
    MemberChange(Vec<Member>),
    /// The new auth token.
    Login(String),
    /// The reply of all other commands.
    Done(()),
}

/// The result of a DeleteRange.
#[derive(Debug)]
pub struct Deletion {
    pub response: DeleteRangeResponse,
    /// The deleted key-value pairs of a large deletion. They are read later, so `response` does not
    /// contain them.
    pub previous: Option<mvcc::Unread>,
}

/// Why a command was rejected without changing anything. Every member gets the same error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum CommandError {
    #[error("required revision has been compacted")]
    Compacted,
    #[error("required revision is a future revision")]
    FutureRevision,
    #[error("key not found")]
    KeyNotFound,
    #[error("requested lease not found")]
    LeaseNotFound,
    #[error("lease already exists")]
    LeaseExists,
    #[error("too large lease TTL")]
    LeaseTtlTooLarge,
    #[error("database space exceeded")]
    NoSpace,
    #[error("corrupt cluster")]
    Corrupt,
    /// No member has this id. Adding a removed member's id also fails with this error, because ids
    /// are never reused.
    #[error("member not found")]
    MemberNotFound,
    #[error("member ID already exist")]
    MemberExists,
    #[error("Peer URLs already exists")]
    PeerUrlExists,
    #[error("can only promote a learner member")]
    MemberNotLearner,
    #[error("too many learner members in cluster")]
    TooManyLearners,
    #[error("the last voting member cannot be removed")]
    LastVoter,
    #[error(transparent)]
    Denied(#[from] Denied),
    /// The command was proposed in one term, but entered the log in another; see `LeaseExpiry`.
    /// Also returned for a membership change that predates `--force-new-cluster`.
    #[error("the leader has changed")]
    LeaderChanged,
    /// A change to users or roles was invalid.
    #[error(transparent)]
    Auth(AuthError),
    /// A client tried to log in while auth is disabled.
    #[error("authentication is not enabled")]
    AuthNotEnabled,
    /// Users or roles have changed since the password was verified.
    #[error("users or roles changed during the login")]
    LoginOutdated,
    #[error(transparent)]
    Quota(mvcc::QuotaError),
    #[error("a member may be running etcd, which has no quotas")]
    QuotaBesideEtcd,
    /// Returned before the command is proposed; see `entries::check_beside_etcd`.
    #[error("a member may be running an etcd that ignores the ranges of a transaction")]
    RevisionBesideEtcd,
}

/// Why a command or a read-only transaction failed.
#[derive(Debug, Error)]
pub(crate) enum ApplyError {
    #[error(transparent)]
    Rejected(#[from] CommandError),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl From<mvcc::ReadError> for ApplyError {
    fn from(error: mvcc::ReadError) -> Self {
        match error {
            mvcc::ReadError::Compacted => CommandError::Compacted.into(),
            mvcc::ReadError::FutureRevision => CommandError::FutureRevision.into(),
            mvcc::ReadError::Storage(error) => error.into(),
        }
    }
}

impl From<GrantError> for ApplyError {
    fn from(error: GrantError) -> Self {
        match error {
            GrantError::Exists => CommandError::LeaseExists.into(),
            GrantError::TtlTooLarge => CommandError::LeaseTtlTooLarge.into(),
        }
    }
}

impl From<mvcc::QuotaError> for ApplyError {
    fn from(error: mvcc::QuotaError) -> Self {
        CommandError::Quota(error).into()
    }
}

impl From<AuthError> for ApplyError {
    fn from(error: AuthError) -> Self {
        CommandError::Auth(error).into()
    }
}

impl Body {
    /// Whether the command concerns only keys and leases and is complete once applied: it does not
    /// change the membership or start background work.
    pub fn changes_data_only(&self) -> bool {
        matches!(
            self,
            Body::Put(_)
                | Body::DeleteRange(_)
                | Body::Txn(_)
                | Body::LeaseGrant(_)
                | Body::LeaseRevoke(_)
        )
    }

    /// etcd's label for a command. etcd does not measure membership changes.
    pub(crate) fn metric_label(&self) -> Option<&'static str> {
        Some(match self {
            Body::Put(_) => "Put",
            Body::DeleteRange(_) => "DeleteRange",
            Body::Txn(_) => "Txn",
            Body::Compaction(_) => "Compaction",
            Body::LeaseGrant(_) => "LeaseGrant",
            Body::LeaseRevoke(_) | Body::LeaseExpiry(_) => "LeaseRevoke",
            Body::LeaseCheckpoint(_) => "LeaseCheckpoint",
            Body::Alarm(_) => "Alarm",
            Body::Publish(_) => "ClusterMemberAttrSet",
            _ => return None,
        })
    }

    /// Whether the machine has rows to remove after this command.
    pub(crate) fn starts_removal(&self) -> bool {
        matches!(self, Body::Compaction(_))
    }

    /// Some commands may be appended only by the leader of one specific term. Returns that term, or
    /// `None` for all other commands.
    pub fn leader_term(&self) -> Option<u64> {
        match self {
            Body::LeaseExpiry(expiry) => Some(expiry.term),
            Body::LeaseCheckpoint(checkpoints) => Some(checkpoints.term),
            _ => None,
        }
    }
}

/// A request that can be proposed, with the type of its reply.
pub trait Request: Into<Body> + Send {
    type Reply: Send;

    /// Extracts this request's reply. Returns `None` if `reply` is of another kind.
    fn unwrap_reply(reply: Reply) -> Option<Self::Reply>;
}

/// Each line names a variant of [`Body`], and the variant of [`Reply`] that answers it.
macro_rules! requests {
    ($($body:ident($request:ty) => $variant:ident($reply:ty);)*) => {$(
        impl From<$request> for Body {
            fn from(request: $request) -> Body {
                Body::$body(request)
            }
        }

        impl Request for $request {
            type Reply = $reply;

            fn unwrap_reply(reply: Reply) -> Option<$reply> {
                match reply {
                    Reply::$variant(reply) => Some(reply),
                    _ => None,
                }
            }
        }
    )*};
}

requests! {
    Put(PutRequest) => Put(PutResponse);
    DeleteRange(DeleteRangeRequest) => DeleteRange(Deletion);
    Txn(TxnRequest) => Txn(TxnResponse);
    Compaction(CompactionRequest) => Compaction(CompactionResponse);
    LeaseGrant(LeaseGrantRequest) => LeaseGrant(LeaseGrantResponse);
    LeaseRevoke(LeaseRevokeRequest) => LeaseRevoke(LeaseRevokeResponse);
    Alarm(AlarmRequest) => Alarm(AlarmResponse);
    MemberChange(MemberChange) => MemberChange(Vec<Member>);
    Login(Login) => Login(String);
    Publish(Publish) => Done(());
    LeaseExpiry(LeaseExpiry) => Done(());
    LeaseCheckpoint(LeaseCheckpoints) => Done(());
    AuthChange(AuthChange) => Done(());
    Downgrade(Downgrade) => Done(());
    ClusterVersion(Version) => Done(());
    QuotaSet(Quota) => Done(());
    QuotaRemove(QuotaRemoveRequest) => Done(());
}
