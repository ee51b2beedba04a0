//! The error of a tool that calls a running member, and whether a retry can help.

use std::error::Error;
use std::fmt;
use std::io::ErrorKind;

use tonic::{Code, Status};

use crate::cli::failure::{EXIT_INTERRUPTED, Failure};
use crate::net::dial::DialError;

pub(super) const NO_LEADER: &str = "etcdserver: no leader";
pub(super) const NO_LEADER_EXPLANATION: &str =
    "A member without a leader cannot reach a majority, or an election is running.";

/// The errors of a login that is older than a change of the users, or than `auth enable`.
const OUTDATED_LOGIN: [&str; 2] = ["revision of auth store is old", "user name is empty"];

#[derive(Debug)]
pub(super) struct CallError {
    pub(super) kind: CallErrorKind,
    text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CallErrorKind {
    /// The member does not serve yet, or its cluster has no leader.
    Unavailable,
    /// The member may not have applied our login, or the requested revision, yet.
    Lagging,
    /// The member has refused the password, or the request.
    Refused,
    /// The command timeout has passed.
    TimedOut,
    /// Any other error, such as a broken connection.
    Other,
}

impl CallErrorKind {
    fn of(status: &Status) -> CallErrorKind {
        match status.code() {
            Code::Unavailable => CallErrorKind::Unavailable,
            Code::InvalidArgument | Code::PermissionDenied => CallErrorKind::Refused,
            // A compacted revision is out of range too. A retry then just fails again.
            Code::Unauthenticated | Code::OutOfRange => CallErrorKind::Lagging,
            // The Maintenance service of etcd 3.5 returns its auth errors without a code,
            // so only the text identifies this one.
            Code::Unknown if status.message().ends_with("invalid auth token") => {
                CallErrorKind::Lagging
            }
            _ => CallErrorKind::Other,
        }
    }
}

impl CallError {
    /// The error for a member that has been added, but has not published its client URLs.
    pub(super) fn not_started() -> CallError {
        CallError {
            kind: CallErrorKind::Unavailable,
            text: "it has not started yet".to_owned(),
        }
    }

    pub(super) fn timed_out() -> CallError {
        CallError {
            kind: CallErrorKind::TimedOut,
            text: "context deadline exceeded".to_owned(),
        }
    }

    /// An outdated login is no refusal for a command that can log in again.
    pub(super) fn after_login(self) -> CallError {
        match OUTDATED_LOGIN.iter().any(|end| self.text.ends_with(end)) {
            true => CallError::other(self.text),
            false => self,
        }
    }

    pub(super) fn is_no_leader(&self) -> bool {
        self.text.ends_with(NO_LEADER)
    }

    pub(super) fn other(reason: impl ToString) -> CallError {
        CallError {
            kind: CallErrorKind::Other,
            text: reason.to_string(),
        }
    }

    /// Names the innermost cause, because the outer ones say only "connection error".
    pub(super) fn broken(error: &dyn Error) -> CallError {
        match error.source() {
            Some(cause) => CallError::broken(cause),
            // A port with TLS closes a plain connection, and the error is then like any other.
            None => CallError::other(format!(
                "the connection broke: {error}; if it always does, check the options for TLS, such \
                 as --cacert"
            )),
        }
    }

    /// Puts `context` before the text, and keeps the kind.
    pub(super) fn context(self, context: impl fmt::Display) -> CallError {
        let text = format!("{context}: {}", self.text);
        CallError { text, ..self }
    }
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Like etcdctl, shows only the message of a status.
impl From<Status> for CallError {
    fn from(status: Status) -> CallError {
        let text = match status.message() {
            // Only an error of the connection has a source.
            _ if status.source().is_some() => CallError::broken(&status).text,
            "" => format!(
                "the endpoint answered {:?} without a reason; check that it is a client port, such \
                 as 2379, and not a peer port",
                status.code()
            ),
            message => message.to_owned(),
        };
        let kind = CallErrorKind::of(&status);
        CallError { kind, text }
    }
}

impl From<DialError> for CallError {
    fn from(error: DialError) -> CallError {
        let kind = match &error {
            DialError::Connect { source, .. } if source.kind() == ErrorKind::ConnectionRefused => {
                CallErrorKind::Unavailable
            }
            _ => CallErrorKind::Other,
        };
        let text = error.to_string();
        CallError { kind, text }
    }
}

impl From<String> for CallError {
    fn from(text: String) -> CallError {
        CallError::other(text)
    }
}

impl From<CallError> for String {
    fn from(error: CallError) -> String {
        error.text
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Failure {
        Failure::new(EXIT_INTERRUPTED, error)
    }
}

#[cfg(test)]
mod tests {
    use super::CallErrorKind::{Lagging, Other, Refused, Unavailable};
    use super::*;

    #[test]
    fn the_code_of_a_status_decides_its_kind() {
        for (status, kind) in [
            (Status::unavailable("any text"), Unavailable),
            (Status::unauthenticated("any text"), Lagging),
            (Status::out_of_range("any text"), Lagging),
            (Status::unknown("auth: invalid auth token"), Lagging),
            (Status::unknown("any text"), Other),
            (Status::permission_denied("etcdserver: no leader"), Refused),
        ] {
            let text = format!("member a: {}", status.message());
            let error = CallError::from(status).context("member a");
            assert_eq!((error.kind, error.to_string()), (kind, text));
        }
    }

    #[test]
    fn an_outdated_login_is_final_only_without_a_user() {
        for (text, kind) in [
            ("etcdserver: revision of auth store is old", Other),
            ("etcdserver: user name is empty", Other),
            ("etcdserver: key is not provided", Refused),
        ] {
            let error = CallError::from(Status::invalid_argument(text));
            assert_eq!(error.kind, Refused);
            assert_eq!(error.after_login().kind, kind);
        }
    }

    #[test]
    fn only_a_refused_connection_means_that_a_member_is_starting() {
        let kind_of = |source: ErrorKind| {
            let (url, source) = ("http://127.0.0.1:1".parse().unwrap(), source.into());
            CallError::from(DialError::Connect { url, source }).kind
        };
        assert_eq!(kind_of(ErrorKind::ConnectionRefused), Unavailable);
        assert_eq!(kind_of(ErrorKind::HostUnreachable), Other);
    }
}
