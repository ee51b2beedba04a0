//! Tests the continuous backup with real processes.
//!
//! Most tests archive to a directory. Those in `s3`, `faults` and `azure` need a server, and
//! `make archive` runs them. `make archive-disk` runs those in `disk`, which mount a volume and
//! need a server with failpoints.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | STELE_MINIO | the S3 server, see `scripts/install-s3.sh` | `minio` |
//! | STELE_AZURITE | the Azure emulator, see `scripts/install-azurite.sh` | |
//! | STELE_ARCHIVE_ROUNDS | how many faults `mixture` injects | 12 |
//! | STELE_ARCHIVE_FAULTS | how many leaders are killed or paused | 6 |
//! | STELE_ARCHIVE_OUTAGE_SECONDS | how long the bucket is away meanwhile | 8 |
//! | STELE_ARCHIVE_SAMPLES | how many revisions are restored afterwards | 10 |
//! | STELE_ARCHIVE_DISASTERS | how often all members lose their disks | 2 |
//! | STELE_ARCHIVE_SEED | selects the load and the faults | from the clock |

#![allow(unreachable_pub, reason = "a test program has no public interface")]

mod azure;
mod clock;
mod comeback;
mod damage;
mod disk;
mod faults;
mod founding;
mod health;
mod lines;
mod mixture;
mod place;
mod restores;
mod s3;
#[path = "../support/mod.rs"]
mod support;
mod upgrade;
