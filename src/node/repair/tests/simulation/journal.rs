//! The record of a run. It explains a violation, and proves that the seeds reach each kind of event.

use std::fmt;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    // Troubles.
    Crashed,
    StoppedByPerson,
    VolumeLate,
    VolumeMounted,
    DiskFilled,
    DiskFreed,
    StoreFailed,
    LogFailed,
    LackedDescriptors,
    Lagged,
    // Starts.
    Started,
    CreatedCluster,
    Joined,
    Promoted,
    FetchedAtStart,
    // Space.
    BecameShort,
    BecameFull,
    RaisedAlarm,
    ClearedAlarm,
    HandedOver,
    RanOutOfSpace,
    RefusedSnapshot,
    // Repairs.
    ClearedMark,
    RenewedLog,
    FetchedStore,
    // Late volumes.
    RestartedOnVolume,
    // Endings. `Recovered` must stay last.
    NeedsPerson,
    Recovered,
}

impl Event {
    pub(super) const KINDS: usize = Event::Recovered as usize + 1;
}

#[derive(Debug, PartialEq)]
pub(super) struct Step {
    pub(super) tick: u64,
    pub(super) host: usize,
    pub(super) event: Event,
}

#[derive(Default)]
pub(super) struct Journal {
    pub(super) steps: Vec<Step>,
    pub(super) violation: Option<String>,
}

impl fmt::Display for Journal {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Step { tick, host, event } in &self.steps {
            writeln!(out, "tick {tick}: host {host}: {event:?}")?;
        }
        Ok(())
    }
}
