//! Refuses peers whose release of etcd stele would harm, and warns of those that apply entries
//! differently ([`Compatibility`]).
//!
//! etcd names its release in each request that carries or asks for raft's messages, and in each
//! response to a request for a stream. All of them pass through [`PeerReleases::admit`].

use std::collections::HashMap;

use http::HeaderMap;
use parking_lot::Mutex;
use tracing::{error, warn};

use super::header;
use crate::machine::release::{Compatibility, Release};

/// Capacity of the map that prevents repeated log lines. It is cleared when full.
const MAX_NOTED: usize = 64;

/// The peer's release is below 3.5. This has been logged.
pub(in crate::consensus::transport) struct TooOld;

/// The last release that each peer has named.
#[derive(Default)]
pub(in crate::consensus::transport) struct PeerReleases(Mutex<HashMap<u64, Release>>);

impl PeerReleases {
    /// Checks the release in the headers that member `id` has sent. Logs a problem once for each
    /// member and release.
    pub(super) fn admit(&self, id: u64, headers: &HeaderMap) -> Result<(), TooOld> {
        let Some(release) = header::text(headers, header::VERSION).and_then(Release::parse) else {
            return Ok(());
        };
        let compatibility = release.compatibility(headers.contains_key(header::STELE));
        if self.is_news(id, release) {
            log(id, release, compatibility);
        }
        match compatibility {
            Compatibility::Harmed => Err(TooOld),
            _ => Ok(()),
        }
    }

    fn is_news(&self, id: u64, release: Release) -> bool {
        let mut noted = self.0.lock();
        if noted.len() >= MAX_NOTED && !noted.contains_key(&id) {
            noted.clear();
        }
        noted.insert(id, release) != Some(release)
    }
}

fn log(id: u64, release: Release, compatibility: Compatibility) {
    let member = format!("{id:x}");
    match compatibility {
        Compatibility::Harmed => error!(
            member,
            %release,
            "refusing to exchange raft messages with a member that runs etcd below 3.5, because \
             stele's entries would crash it; stop etcd on all members and then start stele on \
             them, or upgrade etcd first"
        ),
        Compatibility::AppliesDifferently { lowest_safe } => warn!(
            member,
            %release,
            %lowest_safe,
            "a member runs a patch release of etcd that applies some entries differently, so \
             acknowledged writes can get lost; upgrade or convert that member"
        ),
        Compatibility::Safe => {}
    }
}
