//! Servers that run out of quota, disk or memory. docs/reference/disk-space.md states the rules.
//!
//! The ignored tests mount volumes or write heavily. `make space` runs them in a mount namespace.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | STELE_SPACE_EXT4 | volumes are ext4 in a file instead of tmpfs; needs root | off |
//! | STELE_SPACE_SHORT | `file_systems` leaves only nothing free, instead of five amounts | off |
//! | STELE_SPACE_CGROUP | the directory of a memory cgroup; the test creates a child in it | |
//! | STELE_SPACE_SUBJECT | `etcd` shows where real etcd fails | `stele` |
//! | STELE_SPACE_MIB | the size of the smallest volume | 400 |
//! | STELE_SPACE_SECONDS | repeat the runaway test for this long, and check its timings | 0 |
//! | STELE_SPACE_MIB_PER_SECOND | the runaway client's maximum write rate | 50 |
//! | STELE_SPACE_VALUE_BYTES | the size of its values: a power of two, at least 512 | 65,536 |
//! | STELE_SPACE_SEED | run only this seed of the random test beside etcd | 1 to 3 |

#![allow(unreachable_pub, reason = "other test binaries share the files")]

mod alarms;
mod callers;
mod deletions;
mod file_systems;
mod full_disk;
mod majority;
mod margins;
mod memory;
mod random;
mod requests;
mod runaway;
mod shared_disk;
mod simulated;
mod stranded;
#[path = "../support/mod.rs"]
mod support;

use support::process::Program;

fn subject() -> Program {
    Program::subject("STELE_SPACE_SUBJECT")
}
