//! `--kill` and `--restart`: a test's requests to the supervisor, through a socket in its directory.
//!
//! A request is JSON, up to the end of the stream. The answer is `null` or an error's text.

use std::fs::File;
use std::io::{self, Write as _};
use std::net::Shutdown;
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};

use super::options::DevOptions;
use crate::cli::failure::{EXIT_BAD_ARGS, EXIT_ERROR, Failure};

/// The supervisor does nothing else while it reads a request.
const READ_LIMIT: Duration = Duration::from_secs(5);
const MAX_REQUEST_BYTES: u64 = 4096;

#[derive(Serialize, Deserialize)]
pub(super) struct DevControlRequest {
    /// The members' names, separated by commas.
    pub(super) names: String,
    pub(super) restarts: bool,
}

impl DevControlRequest {
    pub(super) fn of(options: &DevOptions) -> Option<DevControlRequest> {
        Some(DevControlRequest {
            names: options.kill.clone().or(options.restart.clone())?,
            restarts: options.restart.is_some(),
        })
    }

    pub(super) fn send(&self, dir: Option<&Path>) -> Result<(), Failure> {
        let text = "run this within the command of `stele dev`, or pass the directory that it has printed as --dev-dir";
        let dir = dir.ok_or(Failure::new(EXIT_BAD_ARGS, text))?;
        let ask = || -> io::Result<Option<String>> {
            let mut stream = at_socket(dir, std::os::unix::net::UnixStream::connect)?;
            stream.write_all(&serde_json::to_vec(self)?)?;
            stream.shutdown(Shutdown::Write)?;
            Ok(serde_json::from_reader(stream)?)
        };
        match ask() {
            Ok(None) => Ok(()),
            Ok(Some(refusal)) => Err(Failure::new(EXIT_ERROR, refusal)),
            Err(error) => {
                let text = format!("no `stele dev` answers in {dir:?}: {error}");
                Err(Failure::new(EXIT_ERROR, text))
            }
        }
    }

    pub(super) async fn receive(stream: &mut UnixStream) -> io::Result<DevControlRequest> {
        let mut bytes = Vec::new();
        tokio::time::timeout(
            READ_LIMIT,
            stream.take(MAX_REQUEST_BYTES).read_to_end(&mut bytes),
        )
        .await??;
        Ok(serde_json::from_slice(&bytes)?)
    }
}

pub(super) fn listen(dir: &Path) -> io::Result<UnixListener> {
    at_socket(dir, UnixListener::bind)
}

pub(super) async fn answer(mut stream: UnixStream, outcome: Result<(), Failure>) -> io::Result<()> {
    let refusal = outcome.err().map(|failure| failure.text);
    stream.write_all(&serde_json::to_vec(&refusal)?).await
}

/// Goes through /proc, because a socket's path may have only 107 bytes.
fn at_socket<T>(dir: &Path, open: impl FnOnce(String) -> io::Result<T>) -> io::Result<T> {
    let dir = File::open(dir)?;
    open(format!("/proc/self/fd/{}/control", dir.as_raw_fd()))
}
