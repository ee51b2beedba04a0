//! Refuses peers whose release of etcd stele would harm. A release that applies entries differently
//! ([`Compatibility`]) causes only a warning.
//!
//! etcd names its release in each request that carries or asks for raft's messages, and in each
//! response to a request for a stream. All of them pass through [`PeerReleases::admit`].

use std::collections::HashMap;

use http::HeaderMap;
use parking_lot::Mutex;
use tracing::{error, warn};

use super::header;
use crate::state::machine::release::{Compatibility, Release};

/// Capacity of the map that prevents repeated log lines. It is cleared when full.
const MAX_NOTED: usize = 64;

/// The peer's release is refused. This has been logged.
pub(in crate::cluster::peers::transport) struct TooOld;

#[derive(Default)]
pub(in crate::cluster::peers::transport) struct PeerReleases {
    /// The last release that each peer has named.
    noted: Mutex<HashMap<u64, Release>>,
}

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
        if compatibility == Compatibility::Harmed {
            return Err(TooOld);
        }
        Ok(())
    }

    pub(in crate::cluster::peers::transport) fn of(&self, id: u64) -> Option<Release> {
        self.noted.lock().get(&id).copied()
    }

    fn is_news(&self, id: u64, release: Release) -> bool {
        let mut noted = self.noted.lock();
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
            requests = release.differing_requests(),
            "a member runs a patch release of etcd that applies some entries differently; avoid \
             the listed requests until that member is upgraded or converted, or the members can \
             disagree"
        ),
        Compatibility::Safe => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_release_below_3_5_is_refused() {
        let releases = PeerReleases::default();
        for (release, is_admitted) in [("3.4.45", false), ("3.5.0", true), ("3.7.4", true)] {
            let header = (header::VERSION.parse().unwrap(), release.parse().unwrap());
            let outcome = releases.admit(1, &HeaderMap::from_iter([header]));
            assert_eq!(outcome.is_ok(), is_admitted, "{release}");
        }
    }
}
