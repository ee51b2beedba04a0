//! A member without threads or a clock, for simulations.
//!
//! A test runs the production loops one step at a time. The test supplies the network, the log's
//! disk and the ticks. It also flushes the store, which the trim thread does in production.

use std::ops::Deref;

use super::error::ConsensusStartError;
use super::proposer::Consensus;
use super::queues::inbox::{DriveEvent, Persisted, offer};
use super::replica::LogWrite;
use super::settings::ConsensusSettings;
use super::threads::assembly::{Assembled, MemberParts, assemble};
use crate::state::machine::Machine;

/// A member whose loops the caller runs step by step. See the [module documentation](self).
pub struct Stepped {
    member: Assembled,
    /// A durable log write that has not been reported to the drive loop yet.
    unreported: Option<Persisted>,
}

impl Stepped {
    /// Like [`super::start`]. `configure` can make raft's election timeout deterministic, or inject
    /// a fault.
    ///
    /// If the member applies entries early, the caller must start no flush while the store's gate is
    /// missing entries, because no other thread would open it.
    pub fn start(
        settings: &ConsensusSettings,
        parts: MemberParts,
        configure: impl FnOnce(&mut raft::Config),
    ) -> Result<(Consensus, Stepped), ConsensusStartError> {
        let mut config = settings.raft_config(parts.machine.last_applied().index);
        configure(&mut config);
        let mut member = assemble(settings, config, parts)?;
        member.drive.begin();
        let unreported = None;
        Ok((member.consensus.clone(), Stepped { member, unreported }))
    }

    /// One round of the drive loop.
    pub fn drive(&mut self) {
        self.member.drive.round();
    }

    /// Like [`Consensus::matched`].
    pub fn matched(&self, member_id: u64) -> Option<u64> {
        self.member.drive.matched(member_id)
    }

    /// Whether events wait for [`Stepped::drive`].
    pub fn has_events(&self) -> bool {
        self.member.drive.has_events()
    }

    pub fn tick(&mut self) {
        self.member.drive.tick(false);
    }

    /// Performs all queued log writes. Returns false if none was queued.
    pub fn write_log(&mut self) -> bool {
        assert!(
            self.unreported.is_none(),
            "the previous write is not reported"
        );
        let group = self.member.writes.try_iter().reduce(LogWrite::merge);
        self.unreported = group.and_then(|group| self.member.log_writer.write(group));
        self.unreported.is_some()
    }

    /// Tells the drive loop that the last write is durable.
    pub fn report_persisted(&mut self) {
        if let Some(persisted) = self.unreported.take() {
            self.member.log_writer.release_flushes();
            self.send(DriveEvent::Persisted(persisted));
        }
    }

    pub fn has_apply_work(&self) -> bool {
        self.member.apply_loop.has_work()
    }

    pub fn is_installing(&self) -> bool {
        self.member.drive.is_installing()
    }

    /// Applies the queued entries.
    pub fn apply(&mut self) {
        self.member.apply_loop.step();
    }

    /// The applied index, if a flush of the store is due.
    pub fn flush_request(&self) -> Option<u64> {
        self.member.flushes.try_recv().ok()
    }

    /// Tells the drive loop that the store is durable up to this index.
    pub fn flushed(&self, applied: u64) {
        let (pending, _) = tokio::sync::oneshot::channel();
        self.send(DriveEvent::Flushed { applied, pending });
    }

    /// Locks the machine. Drop the returned guard before the next step.
    pub fn machine(&self) -> impl Deref<Target = Machine> + '_ {
        self.member.apply_loop.machine()
    }

    pub fn is_removed(&self) -> bool {
        self.member.shared.membership.is_removed()
    }

    fn send(&self, event: DriveEvent) {
        let sent = offer(&self.member.drive_inbox, event);
        assert!(sent.is_ok(), "the inbox has room for all events in flight");
    }
}
