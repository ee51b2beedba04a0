//! Code that the test programs share: servers as child processes, clients, a model of the store.
//!
//! Each program includes this folder as a module and uses only a part of it.
#![allow(dead_code)]

pub mod agreement;
pub mod certified;
pub mod client;
pub mod history;
pub mod keeper;
pub mod leadership;
pub mod mixed;
pub mod operation;
pub mod ports;
pub mod process;
pub mod read_back;
pub mod requests;
pub mod rpc;
pub mod settings;
pub mod volume;
pub mod web;
