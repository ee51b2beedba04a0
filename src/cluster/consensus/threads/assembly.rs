//! Builds a member's loops and connects them. In production the loops run on threads; the simulator
//! drives them directly.

use std::sync::Arc;

use flume::{Receiver, Sender};

use super::apply::Applier;
use super::apply_queue::{ApplyLoop, apply_queue};
use super::drive::{Drive, DriveParts, Inbox};
use super::log_writer::LogWriter;
use crate::cluster::consensus::Transport;
use crate::cluster::consensus::error::ConsensusStartError;
use crate::cluster::consensus::log;
use crate::cluster::consensus::proposer::{self, Consensus};
use crate::cluster::consensus::queues::inbox::{DriveEvent, Events};
use crate::cluster::consensus::replica::raft_logger::raft_logger;
use crate::cluster::consensus::replica::{LogWrite, Replica, ReplicaStart};
use crate::cluster::consensus::settings::ConsensusSettings;
use crate::cluster::consensus::shared::SharedState;
use crate::cluster::consensus::snapshot::{SnapshotInstaller, SnapshotSource};
use crate::cluster::turns::Turns;
use crate::formats::wal::{
    LogHistory, Losses, MAX_KEPT_ENTRIES, Metadata, Wal, WalError, WalSettings,
};
use crate::state::log_id::LogId;
use crate::state::machine::members::Identity;
use crate::state::machine::{Conf, Effects, Machine, is_just_installed};
use crate::state::storage::Engine;

/// How consensus reaches the other members.
pub struct Links {
    pub transport: Box<dyn Transport>,
    pub source: Box<dyn SnapshotSource>,
    pub installer: Box<dyn SnapshotInstaller>,
}

/// The input of [`assemble`].
pub struct MemberParts {
    pub machine: Machine,
    pub engine: Arc<Engine>,
    pub turns: Option<Turns>,
    pub log: Arc<Wal>,
    pub events: Events,
    pub links: Links,
    /// The applying thread calls this after each commit, before it sends the replies. It must not block.
    pub on_effects: Box<dyn FnMut(&Effects) + Send>,
    /// The ids of proposals and read requests count up from this value. They must not collide with
    /// the ids that another member uses, or that this member used before a restart.
    pub first_id: u64,
}

/// The loops of a member, and the ends of their queues.
pub(in crate::cluster::consensus) struct Assembled {
    pub(in crate::cluster::consensus) consensus: Consensus,
    pub(in crate::cluster::consensus) drive: Drive,
    pub(in crate::cluster::consensus) apply_loop: ApplyLoop,
    pub(in crate::cluster::consensus) log_writer: LogWriter,
    pub(in crate::cluster::consensus) drive_inbox: Sender<DriveEvent>,
    pub(in crate::cluster::consensus) writes: Receiver<LogWrite>,
    /// Requests to flush the store. Each contains the applied index at the time of the request.
    pub(in crate::cluster::consensus) flushes: Receiver<u64>,
    pub(in crate::cluster::consensus) shared: Arc<SharedState>,
}

/// Opens the log that belongs to `machine`, and may refuse one that has lost writes. The log
/// [keeps](Wal::keep_segments) `kept_segments` from the beginning.
pub fn open_log(
    settings: &ConsensusSettings,
    wal: &WalSettings,
    machine: &Machine,
    engine: &Engine,
    kept_segments: usize,
    losses: Losses,
) -> Result<Arc<Wal>, ConsensusStartError> {
    let owner = Metadata {
        member_id: settings.member_id,
        cluster_id: Identity::load(engine)?.map_or(0, |identity| identity.cluster_id),
        is_stele: true,
    };
    let members = machine.published().members();
    let history_entries = match members.len() {
        1 => 0,
        _ => settings
            .catch_up_entries
            .unwrap_or(settings.entries_per_flush),
    };
    let kept_entries = if kept_segments > 0 {
        MAX_KEPT_ENTRIES
    } else {
        0
    };
    let log = log::open(
        wal,
        owner,
        machine.last_applied(),
        &members,
        LogHistory {
            entries: history_entries.max(kept_entries),
            segments: kept_segments,
        },
        losses,
        is_just_installed(engine)?,
    )?;
    log.keep_segments(kept_segments);
    Ok(Arc::new(log))
}

/// Connects the parts of a member. Nothing runs yet.
pub(in crate::cluster::consensus) fn assemble(
    settings: &ConsensusSettings,
    config: raft::Config,
    parts: MemberParts,
) -> Result<Assembled, ConsensusStartError> {
    let MemberParts {
        mut machine,
        engine,
        turns,
        log,
        events,
        links,
        on_effects,
        first_id,
    } = parts;
    let queue_bytes = settings.queue_bytes();
    let applied = machine.last_applied().index;
    let recovered = log::recovered(&log, applied);
    let term = recovered.hard_state.term;
    let conf = initial_conf(settings, &mut machine, &log)?;
    let queues = proposer::caller_queues();
    let shared = Arc::new(SharedState::new(
        settings.member_id,
        term,
        applied,
        &conf,
        queues,
        turns,
    ));
    note_unapplied_entries(&shared, &mut machine, &log, recovered.hard_state.commit)?;
    if machine.published().is_removed(settings.member_id) {
        shared.membership.set_removed();
    }
    let mut replica = Replica::new(ReplicaStart {
        config,
        log: log.clone(),
        recovered,
        conf,
        source: links.source,
        logger: raft_logger(),
        run: first_id,
        read_retry_ticks: settings.read_retry_ticks(),
        advance_election: settings.initial_election_tick_advance,
        catch_up_entries: settings.catch_up_entries,
    })?;
    replica.limit_append_backlog(queue_bytes);
    let mut flush_gate = Arc::default();
    if settings.applies_before_sync {
        flush_gate = engine.flush_gate().clone();
        replica.enable_early_apply();
    }
    shared.serving_state.set(replica.serving_state());

    let published = machine.published();
    let drive_inbox = events.sender;
    // The replica's backlog limits the writes.
    let (log_queue, writes) = flume::unbounded();
    let (flusher, flushes) = flume::bounded(1);
    let log_writer = LogWriter::new(settings, log, flush_gate, shared.clone());
    let applier = Applier::new(
        settings,
        machine,
        on_effects,
        drive_inbox.clone(),
        links.installer,
        flusher,
        shared.clone(),
    );
    let readers = applier.readers.clone();
    let (apply, apply_loop) = apply_queue(applier, queue_bytes);
    let drive = Drive::new(DriveParts {
        replica,
        inbox: Inbox {
            events: events.receiver,
            shared: shared.clone(),
        },
        log_writer: log_writer.clone(),
        log_queue,
        apply,
        readers,
        transport: links.transport,
        published: published.clone(),
        shared: shared.clone(),
        tick_interval: settings.tick(),
    });
    let consensus = Consensus::new(
        settings,
        first_id,
        drive_inbox.clone(),
        shared.clone(),
        published,
    );
    Ok(Assembled {
        consensus,
        drive,
        apply_loop,
        log_writer,
        drive_inbox,
        writes,
        flushes,
        shared,
    })
}

/// Reads the entries that the machine has not applied, for what must be known before the first
/// message of a peer: the grants and revocations, and the id of the history.
fn note_unapplied_entries(
    shared: &SharedState,
    machine: &mut Machine,
    log: &Wal,
    committed: u64,
) -> Result<(), WalError> {
    /// Bounds the memory for a long log.
    const READ_BYTES: u64 = 4 << 20;
    let mut next = machine.last_applied().index + 1;
    while next <= log.last_index() {
        let entries = log.read(next, log.last_index() + 1, READ_BYTES)?;
        shared.lease_entries.appended(&entries);
        for entry in entries.iter().take_while(|entry| entry.index <= committed) {
            let (index, term) = (entry.index, entry.term);
            machine.note_committed(LogId { index, term }, &entry.data);
        }
        next += entries.len() as u64;
    }
    Ok(())
}

/// The voters and learners that raft starts with.
fn initial_conf(
    settings: &ConsensusSettings,
    machine: &mut Machine,
    log: &Wal,
) -> Result<Conf, ConsensusStartError> {
    if settings.is_forced_new && machine.last_applied().index > 0 {
        machine.force_alone(settings.member_id, log.hard_state().term)?;
        tracing::warn!("--force-new-cluster: removed all other members from the cluster");
    }
    let mut conf = machine.conf();
    if conf.voters.is_empty() && log.last_index() > 0 && machine.published().members().len() <= 1 {
        // The data directory is from an early version of stele, in which a single member added
        // itself through a log entry. A joining member can also have entries and no voters, but its
        // member list has more than one member.
        conf.voters.push(settings.member_id);
    }
    Ok(conf)
}
