//! Functions of earlier releases in `cluster::consensus`, which includes this file.

use std::sync::Arc;

use crate::cluster::consensus::{
    Consensus, ConsensusSettings, ConsensusStartError, Events, Links, PrivateSettings, Threads,
    open_log_checked, start_on,
};
use crate::formats::wal::{Losses, Wal, WalSettings};
use crate::state::machine::{Effects, Machine};
use crate::state::storage::Engine;

/// Opens the log and starts the threads. `on_effects` must not block.
pub fn start(
    settings: ConsensusSettings,
    machine: Machine,
    engine: Arc<Engine>,
    events: Events,
    links: Links,
    on_effects: Box<dyn FnMut(&Effects) + Send>,
) -> Result<(Consensus, Threads), ConsensusStartError> {
    let log = open_log(&settings, &settings.wal(), &machine, &engine)?;
    start_on(
        None,
        log,
        settings,
        PrivateSettings::default(),
        machine,
        engine,
        events,
        links,
        on_effects,
    )
}

/// Opens the log that belongs to `machine`.
pub fn open_log(
    settings: &ConsensusSettings,
    wal: &WalSettings,
    machine: &Machine,
    engine: &Engine,
) -> Result<Arc<Wal>, ConsensusStartError> {
    open_log_checked(settings, wal, machine, engine, 0, Losses::Accepted)
}
