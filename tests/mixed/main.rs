//! Tests clusters in which members of stele and of real etcd share one raft log.
//!
//! [`in_place`], [`replacement`] and [`turns`] change a cluster while the clients in [`load`] use it. The other
//! modules have short cases. All of them end by comparing the members' state. `make mixed` runs the
//! tests that need real etcd, and `make test` runs [`protocol`] and [`http1_proxy`].
//!
//! [`certificates`] compares which certificates etcd and stele accept, and moves members that have
//! unusual ones.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | STELE_REFERENCE_ETCD | the etcd to use; only [`in_place`], [`old_patches`], [`replacement`] and [`turns`] support 3.5 and 3.6 | `etcd` in `PATH` |
//! | STELE_PATCHED_ETCD | the newest patch of that etcd's line, for [`old_patches`], which `make older-etcd` runs | `etcd` in `PATH` |
//! | STELE_MIXED_ROUNDS | how often all members are replaced by stele and then by etcd | 1 |
//! | STELE_MIXED_SECONDS | how long the two kinds lead in turn | 15 |
//! | STELE_MIXED_PAUSE_MS | a writer's pause between two writes; the other clients scale with it | 50 |
//! | STELE_MIXED_TIMED | fail if no write is acknowledged for 2 s, or if a lease cannot be renewed in time | unset: only printed |
//! | STELE_MIXED_HASTY | replace members with `--strict-reconfig-check=false`, which saves a wait of 5 s before each membership change | unset |

#![allow(unreachable_pub, reason = "a test program has no public interface")]

mod accounts;
mod applying;
mod certificates;
mod divergence;
mod forwarding;
mod http1_proxy;
mod in_place;
mod late_write;
mod load;
mod membership;
mod old_patches;
#[cfg(feature = "failpoints")]
mod protocol;
mod quotas;
mod replacement;
#[path = "../support/mod.rs"]
mod support;
mod turns;

use self::support::process::{Program, Settings};

/// The settings of an etcd member with cheap password hashes. They also work for stele.
fn settings() -> Settings {
    let settings = Settings::new(Program::Etcd).log_level("info");
    settings.argument("--bcrypt-cost=4")
}

/// Like [`settings`], but a membership change need not wait until the members have been connected
/// for 5 s.
fn hasty_settings() -> Settings {
    settings().argument("--strict-reconfig-check=false")
}

/// Flags that keep the log so short that a new member needs a snapshot.
fn with_short_log(settings: Settings) -> Settings {
    let settings = settings.argument("--snapshot-count=50");
    settings.argument("--snapshot-catchup-entries=50")
}
