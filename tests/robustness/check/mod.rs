//! Checks the records of a finished trial against etcd's guarantees.
//!
//! [`collected`] builds the reference history. [`linear`] compares requests with it, [`dump`]
//! compares the members' contents, and [`watches`] compares the watch responses. [`leases`] checks
//! when leases ended. The tests in `planted` and `planted_watches` expect the checks to find
//! planted faults.

pub mod collected;
pub mod dump;
pub mod leases;
pub mod linear;
#[cfg(test)]
mod planted;
#[cfg(test)]
mod planted_watches;
pub mod watches;
