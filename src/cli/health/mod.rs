//! `healthcheck`: the image's health check.
//!
//! The check needs no configuration. [`process`] finds the member's process and parses its flags,
//! variables and configuration file. [`probe`] then requests `/health` from one of its listeners.

mod probe;
mod process;

use std::path::PathBuf;

use clap::Args;

pub(super) use self::process::Process;
use super::failure::{EXIT_ERROR, Failure};
use crate::net::tls::KeyPair;

#[derive(Debug, Args)]
pub(super) struct HealthOptions {
    /// The member's process [default: the first member in this container]
    #[arg(long)]
    pid: Option<u32>,
    /// Succeed if this container runs something other than a member
    #[arg(long, conflicts_with = "pid")]
    if_member: bool,
    /// Client certificate, if the member requires one [default: the member's own]
    #[arg(long, env = "ETCDCTL_CERT")]
    cert: Option<String>,
    /// Private key of the client certificate [default: in the certificate's file]
    #[arg(long, env = "ETCDCTL_KEY")]
    key: Option<String>,
}

impl HealthOptions {
    pub(super) fn run(&self) -> Result<String, Failure> {
        let line = self.check().map(|verdict| verdict + "\n");
        line.map_err(|text| Failure::new(EXIT_ERROR, text))
    }

    fn check(&self) -> Result<String, String> {
        let processes = match self.pid {
            Some(pid) => {
                vec![Process::read(pid).map_err(|error| format!("process {pid}: {error}"))?]
            }
            None => Process::in_container().map_err(|error| format!("/proc: {error}"))?,
        };
        if let Some(member) = processes.iter().find(|process| process.is_member()) {
            return probe::check(&member.enter()?, self.key_pair());
        }
        if self.if_member && !processes.iter().any(Process::will_start_member) {
            return Ok("this container runs no member; nothing to check".to_owned());
        }
        Err("no member is running; outside a container, name its process with --pid".to_owned())
    }

    /// As in etcdctl, an empty variable counts as unset.
    fn key_pair(&self) -> Option<KeyPair> {
        let path = |text: &Option<String>| {
            text.as_ref()
                .filter(|text| !text.is_empty())
                .map(PathBuf::from)
        };
        let cert_file = path(&self.cert)?;
        let key_file = path(&self.key).unwrap_or_else(|| cert_file.clone());
        Some(KeyPair {
            cert_file,
            key_file,
        })
    }
}
