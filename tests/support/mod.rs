//! Code that the test programs share. A test starts a [`process::Server`] or a
//! [`cluster::Cluster`], calls it with a [`client::Client`], and polls with a [`wait::Wait`]. It
//! runs any other program with a [`child::Command`].
//!
//! Each program includes this folder as a module and uses only a part of it.
#![allow(dead_code)]

pub mod cgroup;
pub mod child;
pub mod client;
pub mod cluster;
pub mod history;
mod log_writer;
pub mod manifest;
pub mod old_etcd;
pub mod operation;
pub mod ports;
pub mod process;
pub mod proxy;
pub mod read_back;
pub mod requests;
pub mod rows;
pub mod settings;
pub mod volume;
pub mod wait;
pub mod web;
