//! The file argument of the `snapshot` subcommands.

use std::path::{Path, PathBuf};

use clap::Args;

use super::failure::{EXIT_BAD_ARGS, Failure, check_exists};

// Exactly one file is required. The command checks this itself, so that it can fail with etcdutl's
// error and exit code.
#[derive(Debug, Args)]
pub(super) struct SnapshotPath {
    /// The snapshot file
    #[arg(hide = true, value_name = "FILE")]
    pub(super) files: Vec<PathBuf>,
}

impl SnapshotPath {
    pub(super) fn existing(&self, tool: &str) -> Result<&Path, Failure> {
        let [file] = self.files.as_slice() else {
            let text = format!("{tool} requires exactly one argument");
            return Err(Failure::new(EXIT_BAD_ARGS, text));
        };
        check_exists(file)?;
        Ok(file)
    }
}
