//! The one place where domain errors become gRPC statuses.
//!
//! Both the codes and the texts are exactly etcd's, because clients often compare the text. A test
//! compares them with `tests/data/errors.tsv`. Two cases look wrong but match etcd: "too many
//! requests" has the code Unknown (LIM-7), and an empty operation in a transaction is "key not
//! found" (TXN-25).

use std::error::Error as _;
use std::sync::Arc;

use tonic::{Code, Status};

use crate::cluster::consensus::ProposeError;
use crate::cluster::space::{BackgroundHashError, DeletionRefused, NoSpace};
use crate::limits::Overloaded;
use crate::proto::codec::{MAX_MESSAGE_BYTES, TOO_LARGE};
use crate::state::auth::{AuthError, Denied, IssueError, PasswordError};
use crate::state::machine::CommandError;
use crate::state::machine::command::ApplyError;
use crate::state::mvcc::{QuotaError, ReadError};
use crate::state::storage::StorageError;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Refusal {
    pub code: Code,
    pub text: &'static str,
}

impl Refusal {
    /// The refusal from which this member made `status`. It is for a service that calls the methods
    /// of another one. A status that came over the network has none.
    pub(super) fn behind(status: &Status) -> Option<Refusal> {
        status.source()?.downcast_ref().copied()
    }
}

macro_rules! refusals {
    ($($name:ident = $code:ident, $text:literal;)*) => {
        $(
            #[doc = concat!("`", $text, "`")]
            pub(crate) const $name: Refusal = Refusal { code: Code::$code, text: $text };
        )*

        #[cfg(test)]
        const ALL: &[Refusal] = &[$($name),*];
    };
}

refusals! {
    // Invalid requests
    EMPTY_KEY = InvalidArgument, "etcdserver: key is not provided";
    KEY_NOT_FOUND = InvalidArgument, "etcdserver: key not found";
    VALUE_PROVIDED = InvalidArgument, "etcdserver: value is provided";
    LEASE_PROVIDED = InvalidArgument, "etcdserver: lease is provided";
    TOO_MANY_OPS = InvalidArgument, "etcdserver: too many operations in txn request";
    DUPLICATE_KEY = InvalidArgument, "etcdserver: duplicate key given in txn request";
    INVALID_SORT_OPTION = InvalidArgument, "etcdserver: invalid sort option";
    INVALID_CLIENT_API_VERSION = InvalidArgument, "etcdserver: invalid client api version";
    REQUEST_TOO_LARGE = InvalidArgument, "etcdserver: request is too large";
    STREAM_SORT = Unimplemented, "RangeStream does not support custom sort orders";
    STREAM_FILTERS = Unimplemented, "RangeStream does not support revision filters";

    // Requests that conflict with the state
    COMPACTED = OutOfRange, "etcdserver: mvcc: required revision has been compacted";
    FUTURE_REVISION = OutOfRange, "etcdserver: mvcc: required revision is a future revision";
    NO_SPACE = ResourceExhausted, "etcdserver: mvcc: database space exceeded";
    CORRUPT = DataLoss, "etcdserver: corrupt cluster";
    LEASE_NOT_FOUND = NotFound, "etcdserver: requested lease not found";
    LEASE_EXISTS = FailedPrecondition, "etcdserver: lease already exists";
    LEASE_TTL_TOO_LARGE = OutOfRange, "etcdserver: too large lease TTL";

    // Users and roles
    USER_EXISTS = FailedPrecondition, "etcdserver: user name already exists";
    ROLE_EMPTY = InvalidArgument, "etcdserver: role name is empty";
    ROLE_NOT_FOUND = FailedPrecondition, "etcdserver: role name not found";
    ROLE_EXISTS = FailedPrecondition, "etcdserver: role name already exists";
    ROLE_NOT_GRANTED = FailedPrecondition, "etcdserver: role is not granted to the user";
    PERMISSION_NOT_GIVEN = InvalidArgument, "etcdserver: permission not given";
    PERMISSION_NOT_GRANTED = FailedPrecondition, "etcdserver: permission is not granted to the role";
    ROOT_USER_NOT_FOUND = FailedPrecondition, "etcdserver: root user does not exist";
    ROOT_ROLE_NOT_FOUND = FailedPrecondition, "etcdserver: root user does not have root role";
    INVALID_AUTH_MANAGEMENT = InvalidArgument, "etcdserver: invalid auth management";

    // Logins
    AUTH_NOT_ENABLED = FailedPrecondition, "etcdserver: authentication is not enabled";
    AUTH_FAILED = InvalidArgument, "etcdserver: authentication failed, invalid user ID or password";
    NO_PASSWORD_USER = Unknown, "auth: authentication failed, password was given for no password user";
    VERIFY_ONLY = Unknown, "auth: token signing attempted with verify-only key";
    PASSWORD_TOO_LONG = Unknown, "bcrypt: password length exceeds 72 bytes";

    // The caller's identity and permissions
    INVALID_AUTH_TOKEN = Unauthenticated, "etcdserver: invalid auth token";
    AUTH_OLD_REVISION = InvalidArgument, "etcdserver: revision of auth store is old";
    USER_EMPTY = InvalidArgument, "etcdserver: user name is empty";
    USER_NOT_FOUND = FailedPrecondition, "etcdserver: user name not found";
    PERMISSION_DENIED = PermissionDenied, "etcdserver: permission denied";

    // Locks and elections, with the texts of etcd's `concurrency` package
    SESSION_EXPIRED = Unknown, "mutex: session is expired";
    NOT_ELECTED = Unknown, "election: not leader";
    NOBODY_ELECTED = Unknown, "election: no leader";
    NO_LEADER_KEY = Unknown, "\"leader\" field must be provided";

    // Membership
    MEMBER_EXISTS = FailedPrecondition, "etcdserver: member ID already exist";
    PEER_URL_EXISTS = FailedPrecondition, "etcdserver: Peer URLs already exists";
    MEMBER_NOT_ENOUGH_STARTED = Unknown, "etcdserver: re-configuration failed due to not enough started members";
    MEMBER_BAD_URLS = InvalidArgument, "etcdserver: given member URLs are invalid";
    MEMBER_NOT_FOUND = NotFound, "etcdserver: member not found";
    MEMBER_NOT_LEARNER = FailedPrecondition, "etcdserver: can only promote a learner member";
    LEARNER_NOT_READY = FailedPrecondition, "etcdserver: can only promote a learner member which is in sync with leader";
    TOO_MANY_LEARNERS = FailedPrecondition, "etcdserver: too many learner members in cluster";
    UNHEALTHY = Unavailable, "etcdserver: unhealthy cluster";
    NOT_SUPPORTED_FOR_LEARNER = FailedPrecondition, "etcdserver: rpc not supported for learner";
    BAD_LEADER_TRANSFEREE = FailedPrecondition, "etcdserver: bad leader transferee";

    // Downgrades
    WRONG_DOWNGRADE_FORMAT = InvalidArgument, "etcdserver: wrong downgrade target version format";
    INVALID_DOWNGRADE_TARGET = InvalidArgument, "etcdserver: invalid downgrade target version";
    NO_CLUSTER_VERSION = FailedPrecondition, "etcdserver: cluster version not found during downgrade";
    DOWNGRADE_IN_PROGRESS = FailedPrecondition, "etcdserver: cluster has a downgrade job in progress";
    UNKNOWN_METHOD = Unknown, "etcdserver: unknown method";

    // Availability
    NO_LEADER = Unavailable, "etcdserver: no leader";
    LEADER_CHANGED = Unavailable, "etcdserver: leader changed";
    NOT_LEADER = FailedPrecondition, "etcdserver: not leader";
    TIMEOUT = Unavailable, "etcdserver: request timed out";
    TIMEOUT_LEADER_FAILED = Unavailable, "etcdserver: request timed out, possibly due to previous leader failure";
    TIMEOUT_CONNECTION_LOST = Unavailable, "etcdserver: request timed out, possibly due to connection lost";
    TIMEOUT_LEADER_TRANSFER = Unknown, "etcdserver: request timed out, leader transfer took too long";
    TOO_MANY_REQUESTS = Unknown, "etcdserver: too many requests";
    NOT_CAPABLE = FailedPrecondition, "etcdserver: not capable";
    STOPPED = Unavailable, "etcdserver: server stopped";
    WATCH_CANCELED = Cancelled, "etcdserver: watch canceled";
    DEADLINE_EXCEEDED = DeadlineExceeded, "context deadline exceeded";

    // Errors that etcd does not have, all with the prefix `stele: `
    HISTORY_FAILED = Unavailable, "stele: failed to read the watched history";
    // This indicates corruption that no checksum detected.
    RECORD_DAMAGED = Unknown, "stele: a stored record does not decode";
    QUARANTINED = Unavailable, "stele: this member serves nothing, because its data is wrong or has \
        another history than the cluster's; use another member, and see this member's log";
    CONSOLE_ONLY = Unimplemented, "stele: this service is private to the web console";
    FAULTS_OFF = Unimplemented, "stele: this server has no faults, marks or resets; \
        start it with --stele-faults, or use `stele dev`";
    NO_MARK = FailedPrecondition, "stele: this member has no mark; run `stele mark` on it first";
    MARK_TOO_LARGE = FailedPrecondition, "stele: marks and resets need a store with at most \
        256 MiB of keys and values; delete keys, or restore a snapshot";
    RESET_DISTURBED = Aborted, "stele: keys or leases changed during the reset; \
        stop the clients and reset again";
    TOO_MANY_RULES = ResourceExhausted, "stele: a member can have at most 100 active rules; \
        run `stele fault clear`";
    REVISIONS_OUT_OF_ORDER = InvalidArgument, "stele: from_revision must be between \
        1 and to_revision";
    INVALID_QUOTA = InvalidArgument, "stele: a quota needs a positive max_keys or max_bytes, \
        and neither may be negative";
    QUOTA_PREFIX_TOO_LONG = InvalidArgument, "stele: the prefix of a quota can have at most 1024 bytes";
    INVALID_WRITE_RATE = InvalidArgument, "stele: a write rate needs a positive bytes_per_second; \
        to lift the limit, remove the rate";
    NO_WRITE_RATE = NotFound, "stele: this prefix has no write rate; the prefix must match exactly \
        (see `stele quota list`)";
    SEPARATOR_TOO_LONG = InvalidArgument, "stele: a separator can have at most 16 bytes";
    QUOTAS_NOT_SUPPORTED = FailedPrecondition, "stele: not every member supports quotas; \
        start or upgrade all members first";
    REVISION_BESIDE_ETCD = FailedPrecondition, "stele: a transaction that writes cannot read at a \
        given revision while a member may run etcd 3.5 or 3.6; read in a separate request";
    // This code makes clients reconnect, log in, and resume after their last event.
    LOGIN_REQUIRED = Unavailable, "stele: authentication was enabled; log in and watch again";
    SNAPSHOT_TOO_SLOW = Unavailable, "stele: the snapshot was read too slowly; \
        try again, without pauses of 60 s and at 1 MiB/s or more";
}

pub(super) const ONLY_HASH: Refusal = Refusal {
    code: Code::InvalidArgument,
    text: "stele: a new user's hashedPassword is ignored, so the user would have no password; \
           send a password, and then set the hash with UserChangePassword",
};

pub(super) const ROOT_LACKS_PASSWORD: Refusal = Refusal {
    code: Code::FailedPrecondition,
    text: "stele: root's password is empty, so root could not log in; \
           set one with `etcdctl user passwd root`, and then enable authentication",
};

pub(super) const NAME_TOO_LONG: Refusal = Refusal {
    code: Code::InvalidArgument,
    text: "stele: the name of a user or role can have at most 32768 bytes",
};

pub(super) fn refuse_if(condition: bool, refusal: Refusal) -> Result<(), Refusal> {
    if condition { Err(refusal) } else { Ok(()) }
}

impl From<Refusal> for Status {
    fn from(refusal: Refusal) -> Status {
        let mut status = Status::new(refusal.code, refusal.text);
        status.set_source(Arc::new(refusal));
        status
    }
}

impl From<NoSpace> for Status {
    fn from(_: NoSpace) -> Status {
        NO_SPACE.into()
    }
}

/// Handles the failure of an access to the store: logs a storage error, since only the operator can
/// act on it, and returns the status for the client.
pub(super) fn log_storage_error(error: impl Into<StoreFailure>) -> Status {
    let failure = error.into();
    if let StoreFailure::Storage(error) = &failure {
        tracing::error!(%error, "failed to read from storage");
    }
    failure.into_status()
}

/// Why an access to the store has failed.
#[derive(Debug)]
pub(super) enum StoreFailure {
    Refused(Status),
    Storage(StorageError),
}

impl StoreFailure {
    fn into_status(self) -> Status {
        match self {
            StoreFailure::Refused(status) => status,
            // This code makes clients repeat a read on another member.
            StoreFailure::Storage(error) if error.is_damage() => {
                Status::unavailable(error.to_string())
            }
            StoreFailure::Storage(error) => Status::unknown(error.to_string()),
        }
    }
}

impl From<StorageError> for StoreFailure {
    fn from(error: StorageError) -> StoreFailure {
        StoreFailure::Storage(error)
    }
}

impl From<BackgroundHashError> for StoreFailure {
    fn from(error: BackgroundHashError) -> StoreFailure {
        StoreFailure::Refused(match error {
            BackgroundHashError::Read(error) => return error.into(),
            BackgroundHashError::NoRoom => Status::resource_exhausted(error.to_string()),
            BackgroundHashError::Cancelled => STOPPED.into(),
        })
    }
}

impl From<ReadError> for StoreFailure {
    fn from(error: ReadError) -> StoreFailure {
        StoreFailure::Refused(match error {
            ReadError::Compacted => COMPACTED.into(),
            ReadError::FutureRevision => FUTURE_REVISION.into(),
            ReadError::Storage(error) => return error.into(),
        })
    }
}

impl From<DeletionRefused> for StoreFailure {
    fn from(error: DeletionRefused) -> StoreFailure {
        StoreFailure::Refused(match error {
            DeletionRefused::NoRoom(_) => Status::resource_exhausted(format!("stele: {error}")),
            DeletionRefused::Stopped(_) => STOPPED.into(),
            DeletionRefused::Storage(error) => return error.into(),
        })
    }
}

impl From<ApplyError> for StoreFailure {
    fn from(error: ApplyError) -> StoreFailure {
        match error {
            ApplyError::Rejected(error) => StoreFailure::Refused(error.into()),
            ApplyError::Storage(error) => error.into(),
        }
    }
}

/// Conversions for callers outside the crate. The unit tests are built without them, so a `?` that
/// bypasses [`log_storage_error`] does not compile there.
macro_rules! convert_without_logging {
    ($($error:ty),*) => {$(
        #[cfg(not(test))]
        impl From<$error> for Status {
            fn from(error: $error) -> Status {
                StoreFailure::from(error).into_status()
            }
        }
    )*};
}

convert_without_logging!(StorageError, ReadError, DeletionRefused, ApplyError);

impl From<CommandError> for Status {
    fn from(error: CommandError) -> Status {
        match error {
            CommandError::Compacted => COMPACTED,
            CommandError::FutureRevision => FUTURE_REVISION,
            CommandError::KeyNotFound => KEY_NOT_FOUND,
            CommandError::LeaseNotFound => LEASE_NOT_FOUND,
            CommandError::LeaseExists => LEASE_EXISTS,
            CommandError::LeaseTtlTooLarge => LEASE_TTL_TOO_LARGE,
            CommandError::NoSpace => NO_SPACE,
            CommandError::Corrupt => CORRUPT,
            CommandError::MemberNotFound => MEMBER_NOT_FOUND,
            CommandError::MemberExists => MEMBER_EXISTS,
            CommandError::PeerUrlExists => PEER_URL_EXISTS,
            CommandError::MemberNotLearner => MEMBER_NOT_LEARNER,
            CommandError::TooManyLearners => TOO_MANY_LEARNERS,
            CommandError::LastVoter => MEMBER_NOT_ENOUGH_STARTED,
            CommandError::Denied(denied) => denied.into(),
            CommandError::LeaderChanged => LEADER_CHANGED,
            CommandError::QuotaBesideEtcd => QUOTAS_NOT_SUPPORTED,
            CommandError::RevisionBesideEtcd => REVISION_BESIDE_ETCD,
            CommandError::Auth(error) => return error.into(),
            CommandError::Quota(error) => return error.into(),
            CommandError::AuthNotEnabled => AUTH_NOT_ENABLED,
            // `Authenticate` retries on this error.
            CommandError::LoginOutdated => AUTH_FAILED,
        }
        .into()
    }
}

impl From<QuotaError> for Status {
    fn from(error: QuotaError) -> Status {
        let (code, advice) = match error {
            QuotaError::Keys { .. } | QuotaError::Bytes { .. } => {
                (Code::ResourceExhausted, "delete keys or raise the limit")
            }
            QuotaError::TooMany => (Code::FailedPrecondition, "remove one first"),
            QuotaError::NotFound => (Code::NotFound, "the prefix must match exactly"),
        };
        let text = format!("stele: {error}; {advice} (see `stele quota list`)");
        Status::new(code, text)
    }
}

impl From<Denied> for Status {
    fn from(denied: Denied) -> Status {
        Refusal::from(denied).into()
    }
}

impl From<Denied> for Refusal {
    fn from(denied: Denied) -> Refusal {
        match denied {
            Denied::UserEmpty => USER_EMPTY,
            Denied::OldRevision => AUTH_OLD_REVISION,
            Denied::UserNotFound => USER_NOT_FOUND,
            Denied::PermissionDenied => PERMISSION_DENIED,
        }
    }
}

impl From<AuthError> for Status {
    fn from(error: AuthError) -> Status {
        match error {
            AuthError::RootUserNotFound => ROOT_USER_NOT_FOUND,
            AuthError::RootRoleNotFound => ROOT_ROLE_NOT_FOUND,
            AuthError::UserEmpty => USER_EMPTY,
            AuthError::UserExists => USER_EXISTS,
            AuthError::UserNotFound => USER_NOT_FOUND,
            AuthError::RoleEmpty => ROLE_EMPTY,
            AuthError::RoleExists => ROLE_EXISTS,
            AuthError::RoleNotFound => ROLE_NOT_FOUND,
            AuthError::RoleNotGranted => ROLE_NOT_GRANTED,
            AuthError::PermissionNotGiven => PERMISSION_NOT_GIVEN,
            AuthError::PermissionNotGranted => PERMISSION_NOT_GRANTED,
            AuthError::InvalidManagement => INVALID_AUTH_MANAGEMENT,
            AuthError::BadHash => NO_PASSWORD_USER,
        }
        .into()
    }
}

impl From<Overloaded> for Status {
    fn from(_: Overloaded) -> Status {
        TOO_MANY_REQUESTS.into()
    }
}

impl From<PasswordError> for Status {
    fn from(error: PasswordError) -> Status {
        match error {
            PasswordError::TooLong => PASSWORD_TOO_LONG.into(),
            PasswordError::Busy => TOO_MANY_REQUESTS.into(),
            PasswordError::Stopped => STOPPED.into(),
            PasswordError::NoSalt => Status::unknown(error.to_string()),
        }
    }
}

impl From<IssueError> for Status {
    fn from(error: IssueError) -> Status {
        match error {
            IssueError::VerifyOnly => VERIFY_ONLY.into(),
            IssueError::NoTokens => AUTH_FAILED.into(),
            IssueError::NotSigned => Status::unknown(error.to_string()),
        }
    }
}

impl From<ProposeError> for Status {
    fn from(error: ProposeError) -> Status {
        match error {
            ProposeError::Rejected(error) => return error.into(),
            ProposeError::TooLarge => REQUEST_TOO_LARGE,
            ProposeError::TooManyRequests => TOO_MANY_REQUESTS,
            ProposeError::NoLeader => NO_LEADER,
            ProposeError::LeaderChanged => LEADER_CHANGED,
            ProposeError::NotLeader => NOT_LEADER,
            ProposeError::Timeout => TIMEOUT,
            ProposeError::TimeoutLeaderFailed => TIMEOUT_LEADER_FAILED,
            ProposeError::TimeoutConnectionLost => TIMEOUT_CONNECTION_LOST,
            ProposeError::LeaderTransferTimeout => TIMEOUT_LEADER_TRANSFER,
            ProposeError::NotCapable => NOT_CAPABLE,
            ProposeError::Stopped => STOPPED,
        }
        .into()
    }
}

/// The refusal of a member in quarantine. With the code of a detour, etcd's Go client also repeats a
/// write on its next endpoint (GEN-13).
pub(super) fn of_quarantine(is_detour: bool) -> Refusal {
    if !is_detour {
        return QUARANTINED;
    }
    Refusal {
        code: Code::DeadlineExceeded,
        ..QUARANTINED
    }
}

/// The status for a client's proposal or read barrier. As in etcd, a request that no leader has got
/// fails with `DeadlineExceeded`, after which the Go client sends it again (GEN-13).
pub(super) fn of_request(error: ProposeError) -> Status {
    match error {
        ProposeError::NoLeader => DEADLINE_EXCEEDED.into(),
        _ => error.into(),
    }
}

/// The text that clients see for this error. Health checks use it too.
pub(crate) fn text(error: ProposeError) -> String {
    Status::from(error).message().to_owned()
}

/// grpc-go's error for a response that exceeds the size limit of a message.
pub(crate) fn too_large(bytes: usize) -> Status {
    Status::resource_exhausted(format!(
        "grpc: {TOO_LARGE} ({bytes} vs. {MAX_MESSAGE_BYTES})"
    ))
}

/// The error for a response so large that the server would run out of memory.
pub(crate) fn exceeds_memory(max_bytes: usize) -> Status {
    Status::resource_exhausted(format!(
        "stele: the response needs more than {max_bytes} bytes of memory; \
         read the range in pages, or raise the memory limit (--stele-memory-bytes)"
    ))
}

/// The error for a write that was applied, but whose reply could not be read. Clients do not retry
/// this code.
pub(super) fn took_effect(revision: i64, cause: &Status) -> Status {
    let cause = cause.message();
    let cause = cause.strip_prefix("stele: ").unwrap_or(cause);
    Status::failed_precondition(format!(
        "stele: the write took effect at revision {revision}, so do not repeat it; only its reply \
         failed: {cause}"
    ))
}

/// The code's name as Go's gRPC library spells it; dashboards and alerts filter by this name.
pub(crate) fn code_name(code: Code) -> String {
    match code {
        Code::Ok => "OK".to_owned(),
        Code::Cancelled => "Canceled".to_owned(),
        _ => format!("{code:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_are_unique_and_marked_as_ours_unless_etcd_has_them() {
        let table = include_str!("../../../tests/data/errors.tsv");
        for &Refusal { code, text } in ALL {
            let cells = format!("\t{}\t{}\t{text}\t", code_name(code), code as i32);
            let is_ours = text.starts_with("stele: ");
            assert_eq!(table.contains(&cells), !is_ours, "{text:?} in errors.tsv");
            assert_eq!(ALL.iter().filter(|other| other.text == text).count(), 1);
        }
    }
}
