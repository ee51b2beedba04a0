//! The measurements, a file for each kind of load. [`crate::scenarios`] chooses their sizes and
//! their order.

pub mod accounts;
pub mod catch_up;
pub mod compaction;
pub mod fairness;
pub mod leases;
pub mod lists;
pub mod points;
pub mod progress;
pub mod rejoin;
pub mod restarts;
pub mod saving;
pub mod watches;
