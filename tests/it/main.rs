//! Runs the scripts of `tests/scripts` against four servers: a node inside this process, a
//! child process, a member of a three-member cluster, and a single real etcd. Expected output
//! is recorded only from etcd.
//!
//! - `STELE_SCRIPTS=watch/*` runs some of them;
//! - `-- --ignored against_etcd` runs real etcd (`STELE_REFERENCE_ETCD` or `etcd` in
//!   the path), which checks the recorded output; `certainty.rs` says when a
//!   difference counts;
//! - `STELE_RECORD=1` with that test writes etcd's answers into the scripts;
//! - `-- --ignored a_cluster_of_etcd` runs a leader and a follower of real etcd,
//!   which checks the list of scripts for a single server.
//!
//! `script.rs` describes the file format and `show.rs` the output. The commands are in
//! `session.rs`, `requests.rs`, `streams.rs`, `accounts.rs`, `contenders.rs` and `web.rs`.

mod accounts;
mod alone;
mod certainty;
mod certified;
mod compat;
mod contenders;
mod coverage;
#[path = "../support/frames.rs"]
#[allow(dead_code, reason = "other test binaries share the file")]
mod frames;
mod gather;
#[path = "../support/web.rs"]
#[allow(unreachable_pub, reason = "other test binaries share the file")]
mod http_client;
mod in_process;
mod member;
#[path = "../support/ports.rs"]
#[allow(unreachable_pub, reason = "other test binaries share the file")]
mod ports;
mod protocols;
mod requests;
mod run;
mod script;
mod server;
mod session;
mod show;
mod slow_readers;
#[path = "../support/socket.rs"]
#[allow(unreachable_pub, reason = "other test binaries share the file")]
mod socket;
#[path = "../support/statements.rs"]
#[allow(unreachable_pub, reason = "other test binaries share the file")]
mod statements;
mod streams;
mod watch_rights;
mod web;
mod words;

use std::path::PathBuf;

use member::Program;
use server::{Kind, Role};

#[test]
fn scripts_in_process() {
    run_all(Program::InProcess, Role::Alone);
}

#[test]
fn scripts_against_a_child_process() {
    run_all(child(), Role::Alone);
}

#[test]
fn scripts_against_a_follower() {
    run_all(child(), Role::Follower);
}

#[test]
#[ignore = "slow, and a follower covers most of it; `make compat` runs it"]
fn scripts_against_a_leader() {
    run_all(child(), Role::Leader);
}

#[test]
#[ignore = "needs real etcd; `make compat` runs it"]
fn scripts_against_etcd() {
    let kind = Kind {
        program: reference(),
        role: Role::Alone,
    };
    run::run_all(&kind, is_set("STELE_RECORD"));
}

#[test]
#[ignore = "needs real etcd and is slow; run it after a change of alone.rs"]
fn scripts_against_a_cluster_of_etcd() {
    run_all(reference(), Role::Leader);
    run_all(reference(), Role::Follower);
}

#[test]
fn every_statement_has_a_script_or_a_reason() {
    coverage::check();
}

/// `STELE_WRITE_COMPAT=1` (`make compat-page`) writes the page instead.
#[tokio::test]
async fn the_page_on_compatibility_is_current() {
    compat::check(is_set("STELE_WRITE_COMPAT")).await;
}

fn run_all(program: Program, role: Role) {
    run::run_all(&Kind { program, role }, false);
}

fn child() -> Program {
    Program::Child(PathBuf::from(env!("CARGO_BIN_EXE_stele")))
}

fn is_set(variable: &str) -> bool {
    std::env::var_os(variable).is_some_and(|value| value == "1")
}

fn reference() -> Program {
    let binary = std::env::var_os("STELE_REFERENCE_ETCD")
        .map_or_else(|| PathBuf::from("etcd"), PathBuf::from);
    let version = std::process::Command::new(&binary)
        .arg("--version")
        .output();
    let version =
        version.unwrap_or_else(|error| panic!("{}, the reference: {error}", binary.display()));
    let version = String::from_utf8_lossy(&version.stdout).into_owned();
    assert!(
        version.contains("etcd Version: 3.7."),
        "the reference must be etcd 3.7, this is: {version}"
    );
    Program::Etcd(binary)
}
