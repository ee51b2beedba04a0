//! Checks the records of a finished trial against etcd's guarantees.
//!
//! [`timeline`] builds the reference history of all revisions. [`linear`] compares requests with
//! it, [`leases`] checks when leases ended, and [`watches`] checks the watch responses. Each has
//! tests that plant a fault and expect it to be found.

pub mod leases;
pub mod linear;
#[cfg(test)]
mod planted;
#[cfg(test)]
mod planted_watches;
pub mod timeline;
pub mod watches;
