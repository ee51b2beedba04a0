//! What the conditions and the load share while one server runs one row.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio_util::sync::CancellationToken;

use super::slow_disk::SlowDisk;
use super::table::Tally;
use crate::plan::UNRECORDED;
use crate::support::client::keeper::Keeper;
use crate::support::client::{Client, Rpc};
use crate::support::cluster::Cluster;
use crate::support::process::Program;
use crate::support::volume::Volume;

/// The member that leads when a row begins.
pub const LEADER: usize = 0;

/// How long a client waits for a response. The servers' own timeouts are much shorter.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// The settings that are the same for all rows.
#[derive(Clone, Copy, Debug)]
pub struct Scale {
    pub seed: u64,
    pub duration: Duration,
    pub leases: usize,
    pub ttl_seconds: i64,
    pub election_ms: u64,
}

/// The file systems that conditions have mounted. They must outlive the cluster.
#[derive(Default)]
pub struct Disks {
    /// By member.
    pub slow: BTreeMap<usize, SlowDisk>,
    pub small: Option<Volume>,
}

pub struct Scene<'a> {
    pub program: Program,
    pub scale: Scale,
    pub cluster: &'a Cluster,
    pub disks: &'a Disks,
    /// The members that must keep serving. Only their calls and watches count.
    pub healthy: Vec<usize>,
    /// Renews the row's leases on one stream to the leader. Through a distant follower, etcd would
    /// lose them, and the row would prove nothing.
    pub keeper: &'a Keeper,
    pub started: Instant,
    /// Stops the load. This happens after the duration, once all conditions have taken effect.
    pub stop: CancellationToken,
    pub tally: RefCell<Tally>,
}

impl Scene<'_> {
    /// Whether the row has lasted for its duration.
    pub fn is_over(&self) -> bool {
        self.started.elapsed() >= self.scale.duration
    }

    /// A new connection to a member.
    pub fn client(&self, member: usize) -> Client {
        Client::new(&self.cluster.urls()[member]).timeout(TIMEOUT)
    }

    /// Sends a request once, and counts a failure.
    pub async fn call<R: Rpc>(&self, client: &Client, request: R) -> Option<R::Response> {
        let response = client.call(request).await;
        response.map_err(|status| self.fail(R::PATH, &status)).ok()
    }

    pub fn fail(&self, method: &str, status: &tonic::Status) {
        let method = method.rsplit('/').next().unwrap_or(method);
        let error = format!("{method}: {}", status.message());
        self.tally.borrow_mut().failed_calls.push(error);
    }
}

/// A key that the trial's checks do not expect a recorded request for.
pub fn key(name: &str) -> Bytes {
    format!("{UNRECORDED}{name}").into()
}
