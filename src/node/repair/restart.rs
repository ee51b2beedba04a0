//! Stops a node so that its process can open another, on a repaired store or under a new id.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::error;

use crate::config::Config;
use crate::node::Node;
use crate::node::repair::at_start::salvage;
use crate::state::storage::data_dir::Note;

/// How long a long read or a verification may keep the old store open.
const CLOSE_LIMIT: Duration = Duration::from_secs(60);
const CLOSE_CHECK: Duration = Duration::from_millis(20);

/// In what circumstances a node opens.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Occasion {
    /// Inside another program. It reports a damaged store, but does not replace it.
    Embedded,
    /// As the only node of its process, which can therefore keep its folders open for good
    /// ([`crate::pinned`]), and restart it.
    Process,
    /// Like `Process`, after this damage has stopped the previous node.
    AfterDamage(String),
}

impl Node {
    /// Resolves when a sound store waits for the next start.
    pub(crate) async fn repaired(&self) {
        let is_fetched = self.fetched.clone().wait_for(Option::is_some).await.is_ok();
        if !is_fetched {
            std::future::pending::<()>().await;
        }
    }

    /// After a failure or a repair: how the next node should open, or `None` if it would be no use.
    pub(crate) fn next_occasion(&self, config: &Config) -> Option<Occasion> {
        let is_auto = config.private().is_auto;
        // A log that is never synced is expected to lose its end.
        let proof = self
            .consensus
            .proof_of_loss(self.store.revision() > 1)
            .filter(|_| is_auto || !config.unsafe_no_fsync);
        if let Some(proof) = &proof
            && let Err(error) = self.data_dir.notes().write(Note::Forgot, proof)
        {
            error!(%error, "cannot record that the raft log has lost writes; do not start this member again");
            return None;
        }
        if self.published.members().len() < 2 || !self.data_dir.is_in_place() {
            None
        } else if proof.is_some() || self.fetched.borrow().is_some() {
            Some(Occasion::Process)
        } else {
            self.engine.damage().map(Occasion::AfterDamage)
        }
    }

    /// The advice for a damaged member without peers.
    pub(crate) fn last_resort(&self) -> Option<String> {
        let finding = self
            .engine
            .damage()
            .filter(|_| self.published.members().len() < 2)?;
        Some(format!("{finding}; {}", salvage(&self.data_dir)))
    }

    /// Like [`Node::stop`], and waits until no thread uses the files. Returns false if one still does.
    pub(crate) async fn close(self) -> bool {
        let (state, log) = (self.engine.generation(), self.threads.log());
        let retirements = self.engine.retirements();
        self.stop().await;
        let began = Instant::now();
        while Arc::strong_count(&state) > 1
            || Arc::strong_count(&log) > 1
            || Arc::strong_count(&retirements) > 1
        {
            if began.elapsed() > CLOSE_LIMIT {
                error!("the store is still in use; start this member again to finish its repair");
                return false;
            }
            tokio::time::sleep(CLOSE_CHECK).await;
        }
        true
    }
}
