//! The error type of the subcommands, with the exit codes of etcdutl and etcdctl.

use std::io::ErrorKind;
use std::path::Path;

pub(super) const EXIT_ERROR: u8 = 1;
/// The output format is not supported.
pub(super) const EXIT_BAD_FEATURE: u8 = 4;
/// A call to a server has failed.
pub(super) const EXIT_INTERRUPTED: u8 = 5;
pub(super) const EXIT_BAD_ARGS: u8 = 128;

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
