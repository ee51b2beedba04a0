//! How many connections the process accepts.
//!
//! Connections and files share one descriptor limit, `RLIMIT_NOFILE`. A member stops if it cannot
//! open a file, so connections must not use up that limit. It is divided as follows:
//!
//! | use | descriptors | of 1,024 |
//! |---|---|---|
//! | the store's tables (`state/storage/options.rs`) | 1/4 | 256 |
//! | the raft log, transfers, outgoing connections, other files | 64 + 1/16 | 128 |
//! | connections to the peer ports | 32 + 1/64 | 48 |
//! | connections to the metrics ports | 8 + 1/256 | 12 |
//! | connections to the client ports | the rest | 580 |
//!
//! A slot is a permit for one connection. Each kind of port has its own slots, so clients cannot
//! lock out peers or probes.

use std::sync::{Arc, LazyLock};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Clients get at least this many slots, even if the table above leaves them fewer.
const MIN_CLIENTS: usize = 16;

/// A higher descriptor limit, including "unlimited", is capped at this value.
const MAX_DESCRIPTORS: u64 = 1 << 24;

/// Computed when the first port is bound, which is after startup has raised the soft limit.
static OF_PROCESS: LazyLock<SlotsByPort> = LazyLock::new(|| {
    let limit = rlimit::Resource::NOFILE.get_soft().unwrap_or(1024);
    SlotsByPort::of(limit.min(MAX_DESCRIPTORS) as usize)
});

/// A limit on open connections. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct Slots {
    free: Arc<Semaphore>,
    pub(crate) total: usize,
}

impl Slots {
    pub(crate) fn for_clients() -> Slots {
        OF_PROCESS.clients.clone()
    }

    pub(crate) fn for_peers() -> Slots {
        OF_PROCESS.peers.clone()
    }

    pub(crate) fn for_probes() -> Slots {
        OF_PROCESS.probes.clone()
    }

    pub(super) fn new(total: usize) -> Slots {
        let free = Arc::new(Semaphore::new(total));
        Slots { free, total }
    }

    pub(super) fn try_take(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.free).try_acquire_owned().ok()
    }

    pub(super) async fn take(&self) -> OwnedSemaphorePermit {
        let slot = Arc::clone(&self.free).acquire_owned().await;
        slot.expect("the semaphore is never closed")
    }
}

struct SlotsByPort {
    clients: Slots,
    peers: Slots,
    probes: Slots,
}

impl SlotsByPort {
    fn of(limit: usize) -> SlotsByPort {
        let store = limit / 4;
        let reserve = 64 + limit / 16;
        let peers = 32 + limit / 64;
        let probes = 8 + limit / 256;
        let clients = limit.saturating_sub(store + reserve + peers + probes);
        SlotsByPort {
            clients: Slots::new(clients.max(MIN_CLIENTS)),
            peers: Slots::new(peers),
            probes: Slots::new(probes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_descriptors_for_files() {
        for limit in [200, 1024, 65_536, 1 << 24] {
            let shares = SlotsByPort::of(limit);
            let connections = shares.clients.total + shares.peers.total + shares.probes.total;
            assert!(connections + limit / 4 + 64 < limit, "{limit}");
        }
        assert_eq!(SlotsByPort::of(1024).clients.total, 580);
        assert_eq!(SlotsByPort::of(100).clients.total, MIN_CLIENTS);
    }
}
