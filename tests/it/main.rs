//! Runs the scripts in `tests/scripts`. The README in that folder describes their format. Behaviour
//! that scripts cannot express is tested in [`open_methods`], [`protocols`], [`slow_readers`] and
//! [`watch_rights`].

#![allow(unreachable_pub, reason = "a test program has no public interface")]

mod alone;
mod certainty;
mod commands;
mod compat;
mod coverage;
#[path = "../support/frames.rs"]
#[allow(dead_code, reason = "other test binaries share the file")]
mod frames;
mod open_methods;
mod promotion;
mod protocols;
mod run;
mod script;
mod session;
mod show;
mod slow_readers;
#[path = "../support/socket.rs"]
mod socket;
#[path = "../support/statements.rs"]
mod statements;
#[path = "../support/mod.rs"]
mod support;
mod target;
mod watch_rights;
mod words;

use run::{chosen_scripts, run_all, run_scripts};
use support::child::Command;
use support::process::Program;
use support::settings::{is_set, stride};
use target::{Role, TONIC};

#[test]
fn scripts_against_a_single_member() {
    run_all(Program::Stele, Role::Alone, &[], false);
}

#[test]
fn scripts_through_tonics_stack() {
    let scripts = chosen_scripts().into_iter().step_by(stride());
    run_scripts(scripts, Program::Stele, Role::Alone, &[TONIC], false);
}

#[test]
#[ignore = "slow; `make compat` runs it"]
fn scripts_against_members_of_a_cluster() {
    run_all(Program::Stele, Role::Leader, &[], false);
    run_all(Program::Stele, Role::Follower, &[], false);
}

#[test]
#[ignore = "needs real etcd; `make compat` runs it"]
fn scripts_against_etcd() {
    run_all(reference(), Role::Alone, &[], is_set("STELE_RECORD"));
}

#[test]
#[ignore = "needs real etcd and is slow; run `make compat-long` after a change of alone.rs"]
fn scripts_against_a_cluster_of_etcd() {
    run_all(reference(), Role::Leader, &[], false);
    run_all(reference(), Role::Follower, &[], false);
}

/// With `STELE_WRITE_COMPAT=1` (`make compat-page`), rewrites the page instead of checking it.
#[tokio::test]
async fn the_page_on_compatibility_is_current() {
    compat::check(is_set("STELE_WRITE_COMPAT")).await;
}

fn reference() -> Program {
    let output = Command::new(Program::Etcd.path()).arg("--version").output();
    let output = output.expect("etcd is in STELE_REFERENCE_ETCD or in PATH");
    let version = String::from_utf8_lossy(&output.stdout);
    assert!(version.contains("etcd Version: 3.7."), "{version}");
    Program::Etcd
}
