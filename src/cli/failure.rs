//! The error type of the subcommands, with the exit codes of etcdutl and etcdctl.

use std::io::ErrorKind;
use std::path::Path;

pub(super) const EXIT_ERROR: u8 = 1;
pub(super) const EXIT_USAGE: u8 = 2;
/// A call of `lease timetolive`, `lease list` or `lease keep-alive` has failed.
pub(super) const EXIT_BAD_CONNECTION: u8 = 2;
pub(super) const EXIT_INVALID_INPUT: u8 = 3;
/// The output format is not supported.
pub(super) const EXIT_BAD_FEATURE: u8 = 4;
/// A call to a server has failed.
pub(super) const EXIT_INTERRUPTED: u8 = 5;
pub(super) const EXIT_BAD_ARGS: u8 = 128;

/// What each exit code means, for the manual.
pub(super) const EXIT_CODES: [(u8, &str); 7] = [
    (
        0,
        "Success. The server exits with 0 after SIGINT or SIGTERM, and after its member is removed.",
    ),
    (
        EXIT_ERROR,
        "An error, such as a missing or invalid option, a damaged file or a failed check. For put, get, del, \
         txn, lease grant, lease revoke and status, also a failed call. For put, also a failed compare.",
    ),
    (
        EXIT_USAGE,
        "The server has an unknown flag, or a flag's value has the wrong type. For the other lease \
         commands, a failed call.",
    ),
    (
        EXIT_INVALID_INPUT,
        "The input of txn is invalid. Nothing was sent.",
    ),
    (
        EXIT_BAD_FEATURE,
        "The command does not have this output format.",
    ),
    (
        EXIT_INTERRUPTED,
        "Another command's call to a server has failed, or the server has cancelled a watch.",
    ),
    (
        EXIT_BAD_ARGS,
        "The arguments contradict each other, a file name or put's value is missing, or a lease \
         command has no valid ID or TTL.",
    ),
];

#[derive(Debug)]
pub(super) struct Failure {
    pub(super) code: u8,
    pub(super) text: String,
}

impl Failure {
    pub(super) fn new(code: u8, text: impl ToString) -> Failure {
        let text = text.to_string();
        Failure { code, text }
    }
}

impl<E: std::error::Error> From<E> for Failure {
    fn from(error: E) -> Failure {
        Failure::new(EXIT_ERROR, error)
    }
}

/// Fails with etcdutl's error text if the path is missing.
pub(super) fn check_exists(path: &Path) -> Result<(), Failure> {
    let reason = match path.metadata() {
        Ok(_) => return Ok(()),
        Err(error) if error.kind() == ErrorKind::NotFound => "no such file or directory".to_owned(),
        Err(error) => error.to_string(),
    };
    let text = format!("stat {}: {reason}", path.display());
    Err(Failure::new(EXIT_ERROR, text))
}
