//! Faults that the simulation plants in the server's own rules, to show that its checks find them.
//! No other build contains them.

/// Whether the simulation on this thread has planted the named `PlantedFault`.
macro_rules! is_planted {
    ($fault:ident) => {{
        #[cfg(test)]
        let is_planted = {
            use $crate::node::repair::planted::{PLANTED, PlantedFault};
            PLANTED.get() == Some(PlantedFault::$fault)
        };
        #[cfg(not(test))]
        let is_planted = false;
        is_planted
    }};
}

pub(in crate::node) use is_planted;

#[cfg(test)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::node) enum PlantedFault {
    /// A member whose snapshot does not fit reports only the state of its reserve.
    StrandedHasRoom,
}

#[cfg(test)]
thread_local! {
    pub(in crate::node) static PLANTED: std::cell::Cell<Option<PlantedFault>> =
        const { std::cell::Cell::new(None) };
}
