//! Decides whether a process opens another node after this one has stopped.

use tracing::error;

use super::{CHECK_DISK, salvage_advice};
use crate::config::Config;
use crate::node::{Ending, Node};
use crate::state::storage::data_dir::MarkerFile;
use crate::state::storage::{DiskFailure, FailureKind};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum StartMode {
    /// The node runs inside another program. It reports a damaged store, but does not replace it.
    Embedded,
    /// The node is the only one in its process. So the process can restart it, and can keep its
    /// folders open until it exits ([`crate::state::storage::data_dir::pinned`]).
    Process,
    /// Like `Process`, after this error has stopped the previous node. The whole store is verified.
    AfterFailedRead(DiskFailure),
    /// Like `Process`, after the cluster has refused the member with this id.
    AfterRemoval(u64),
}

impl StartMode {
    pub(in crate::node) fn owns_process(&self) -> bool {
        *self != StartMode::Embedded
    }
}

impl Node {
    /// Resolves when a peer's store is ready for the next start.
    pub(crate) async fn wants_restart(&self) {
        let mut fetched = self.fetched.clone();
        if fetched.wait_for(Option::is_some).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// How the next node should start, or `None` if the process should exit. `ending` is `None`
    /// after [`Node::wants_restart`].
    pub(crate) fn next_start(&self, config: &Config, ending: Option<Ending>) -> Option<StartMode> {
        let is_auto = config.initial.is_auto;
        if ending == Some(Ending::Removed) {
            // It may have replaced itself while its volume was late.
            let has_served = *self.is_ready.borrow();
            return (is_auto && !has_served).then_some(StartMode::AfterRemoval(self.member_id));
        }

        // A log that is never synced is expected to lose its end.
        let log_loss = self
            .consensus
            .proof_of_loss(self.store.revision() > 1)
            .filter(|_| is_auto || !config.unsafe_no_fsync);
        if let Some(log_loss) = &log_loss
            && let Err(error) = self.data_dir.markers().write(MarkerFile::Forgot, log_loss)
        {
            error!(%error, "cannot record that the raft log has lost writes; do not start this member again");
            return None;
        }

        // Another program has taken the free space during a flush. The next one gets the ballast.
        let can_flush_again =
            self.engine.has_failed_for_space() && self.engine.reserve().ballast_bytes() > 0;
        if !self.data_dir.is_in_place() {
            error!(
                data_dir = %self.data_dir.path().display(),
                advice = "if a volume was mounted over it, read \"A late volume\" in docs/operate/repair.md; \
                          to finish a repair, unmount the volume and start again",
                "the data directory was moved or replaced, so this member exits instead of restarting"
            );
            return None;
        }
        if can_flush_again {
            return Some(StartMode::Process);
        }

        // All other restarts are repairs, which need a peer.
        if self.published.members().len() < 2 {
            return None;
        }
        if log_loss.is_some() || self.fetched.borrow().is_some() {
            return Some(StartMode::Process);
        }
        self.engine
            .last_failed_read()
            .map(StartMode::AfterFailedRead)
    }

    /// The advice for a damaged member without peers.
    pub(crate) fn advice_without_peers(&self) -> Option<String> {
        if self.published.members().len() > 1 {
            return None;
        }
        let failure = self.engine.last_failed_read()?;
        let advice = if failure.kind == FailureKind::Unreadable {
            CHECK_DISK.to_owned()
        } else {
            salvage_advice(self.data_dir.path())
        };
        Some(format!("{}; {advice}", failure.text))
    }
}
