//! The commands of the scripts, by subject. [`crate::session`] dispatches them.

pub mod accounts;
pub mod calls;
pub mod contenders;
pub mod gather;
pub mod requests;
pub mod streams;
pub mod web;
