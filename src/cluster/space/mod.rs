//! Keeps a member's store within its quota and its disk.
//!
//! Disks and file sizes differ between members, so each decides for itself, by the rules in
//! docs/reference/disk-space.md. It affects the others only through two of etcd's commands, alarm and
//! compaction.
//!
//! | file | job |
//! |---|---|
//! | `rules` | the decision, as a pure function of measurements |
//! | `gauge` | whether the member is full, by its reserve; also without I/O |
//! | `keeper` | the loop that measures, asks `rules`, and acts; it alone changes the outlook |
//! | `limit` | admits writes; raises and clears this member's alarm |
//! | `deletions` | reserves the room of deletions |
//! | `pacing` | slows puts down near a full disk |
//! | `cleanup` | compacts history and rewrites the store's files |
//! | `garbage` | frees the space of deleted large values in the background |
//! | `background_hash` | hashes the store slowly, and only while the disk has room |
//! | `disk`, `forecast` | measure the disk and refill its reserve; predict when it and the store are full |

mod background_hash;
mod cleanup;
mod deletions;
mod disk;
mod forecast;
mod garbage;
pub(crate) mod gauge;
mod keeper;
mod limit;
mod pacing;
mod rules;

pub(crate) use background_hash::{
    BackgroundHashError, check_keys_in_background, hash_in_background,
};
pub(crate) use deletions::{Deleting, DeletionRefused};
pub(crate) use disk::{DiskReserve, Disks};
pub(crate) use garbage::collect_garbage;
pub(crate) use keeper::SpaceKeeper;
pub(crate) use limit::MajorityRoom;
pub(crate) use limit::{NoSpace, StoreLimit};
pub(crate) use pacing::PacedWrite;
pub(crate) use rules::{CompactWhenFull, Fill};
