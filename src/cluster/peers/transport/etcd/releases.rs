//! Refuses peers whose release of etcd stele would harm. A release that applies entries differently
//! ([`Compatibility`]) may not enter the cluster, but causes only a warning if it is in already.
//!
//! etcd names its release in each request that carries or asks for raft's messages, and in each
//! response to a request for a stream. All of them pass through [`PeerReleases::admit`].

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use http::HeaderMap;
use parking_lot::Mutex;
use tracing::{error, warn};

use super::header;
use crate::state::machine::Published;
use crate::state::machine::release::{Compatibility, Release};

/// Capacity of the map that prevents repeated log lines. It is cleared when full.
const MAX_NOTED: usize = 64;

/// The peer's release is refused. This has been logged.
pub(in crate::cluster::peers::transport) struct TooOld;

#[derive(Default)]
pub(in crate::cluster::peers::transport) struct PeerReleases {
    /// The last release that each peer has named.
    noted: Mutex<HashMap<u64, Release>>,
    /// The state that tells which peers are new as etcd. Unset with `--stele-allow-old-etcd`.
    members: OnceLock<Arc<Published>>,
}

impl PeerReleases {
    pub(in crate::cluster::peers::transport) fn keep_out_old_etcd(
        &self,
        published: Arc<Published>,
    ) {
        self.members.get_or_init(|| published);
    }

    /// Checks the release in the headers that member `id` has sent. Logs a problem once for each
    /// member and release.
    pub(super) fn admit(&self, id: u64, headers: &HeaderMap) -> Result<(), TooOld> {
        let Some(release) = header::text(headers, header::VERSION).and_then(Release::parse) else {
            return Ok(());
        };
        let compatibility = release.compatibility(headers.contains_key(header::STELE));
        let is_refused = match compatibility {
            Compatibility::Harmed => true,
            Compatibility::AppliesDifferently { .. } => self.is_new_as_etcd(id),
            Compatibility::Safe => false,
        };
        if self.is_news(id, release) {
            log(id, release, compatibility, is_refused);
        }
        if is_refused { Err(TooOld) } else { Ok(()) }
    }

    /// Whether the member has never served, or has last served as stele.
    fn is_new_as_etcd(&self, id: u64) -> bool {
        self.members.get().is_some_and(|published| {
            let members = published.members();
            let listed = members.iter().find(|member| member.id == id);
            listed.is_some_and(|member| member.client_ur_ls.is_empty())
                || published.version_of(id).is_some()
        })
    }

    fn is_news(&self, id: u64, release: Release) -> bool {
        let mut noted = self.noted.lock();
        if noted.len() >= MAX_NOTED && !noted.contains_key(&id) {
            noted.clear();
        }
        noted.insert(id, release) != Some(release)
    }
}

fn log(id: u64, release: Release, compatibility: Compatibility, is_refused: bool) {
    let member = format!("{id:x}");
    match compatibility {
        Compatibility::Harmed => error!(
            member,
            %release,
            "refusing to exchange raft messages with a member that runs etcd below 3.5, because \
             stele's entries would crash it; stop etcd on all members and then start stele on \
             them, or upgrade etcd first"
        ),
        Compatibility::AppliesDifferently { lowest_safe } if is_refused => error!(
            member,
            %release,
            %lowest_safe,
            "refusing a new etcd member whose patch release applies some entries differently; \
             upgrade it, or accept that writes can get lost with --stele-allow-old-etcd"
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::etcdserverpb::Member;
    use crate::state::machine::Machine;
    use crate::state::machine::members::{Identity, Start};
    use crate::state::storage::{Engine, Settings};

    #[test]
    fn an_old_patch_release_may_stay_but_not_enter() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), &Settings::default()).unwrap();
        let member = |id, client_ur_ls| Member {
            id,
            client_ur_ls,
            ..Member::default()
        };
        let members = [
            member(1, vec!["http://served".into()]),
            member(2, Vec::new()),
        ];
        let identity = Identity {
            cluster_id: 9,
            member_id: 3,
        };
        identity
            .bootstrap(&engine, &members, Start::NewCluster)
            .unwrap();
        let (machine, _) = Machine::open(Arc::new(engine)).unwrap();

        let releases = PeerReleases::default();
        let admits = |id, release: &str| {
            let header = (header::VERSION.parse().unwrap(), release.parse().unwrap());
            releases.admit(id, &HeaderMap::from_iter([header])).is_ok()
        };
        assert!(admits(2, "3.5.16") && !admits(2, "3.4.23"));
        releases.keep_out_old_etcd(machine.published());
        assert!(admits(1, "3.5.16") && !admits(1, "3.4.23"));
        assert!(admits(2, "3.5.33") && !admits(2, "3.5.16"));
    }
}
