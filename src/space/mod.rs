//! Keeps a member's store within its quota and its disk.
//!
//! ```text
//! usage     0 ............ 80 % ............ 90 % ............ 100 % of the limit
//! rising                   free obsolete data                  raise NOSPACE
//! falling                                    clear NOSPACE
//! ```
//!
//! Disks and file sizes differ between members, so each member decides for itself. It affects
//! the others only through two of etcd's commands, alarm and compaction. docs/space.md states
//! the rules for operators.
//!
//! | file | job |
//! |---|---|
//! | `limit` | admits writes; raises and clears this member's alarm |
//! | `keeper` | the loop that measures and acts |
//! | `disk` | how much the disk can hold |
//! | `history` | whether history may be compacted to make room |
//! | `cleanup` | compacts history and rewrites the store's files |
//! | `forecast` | when the store and the disk will be full |

mod cleanup;
mod disk;
mod forecast;
mod history;
mod keeper;
mod limit;

pub use disk::{DiskReserve, Disks};
pub use history::CompactWhenFull;
pub use keeper::SpaceKeeper;
pub use limit::{NoSpace, StoreLimit};

/// Cleanups start at this percentage of the limit, so they can finish before writes are refused.
const CLEANUP_PERCENT: u64 = 80;

/// The alarm is cleared when usage falls below this percentage of the limit. The margin keeps the
/// next write from raising the alarm again.
const CLEAR_PERCENT: u64 = 90;

/// A cleanup that frees less than this percentage of the limit is not worth the lost history or the
/// rewrite.
const WORTHWHILE_PERCENT: u64 = 5;

/// `bytes * part / whole`, without overflow.
fn share(bytes: u64, part: u64, whole: u64) -> u64 {
    let share = u128::from(bytes) * u128::from(part) / u128::from(whole.max(1));
    u64::try_from(share).unwrap_or(u64::MAX)
}

fn percent(bytes: u64, percent: u64) -> u64 {
    share(bytes, percent, 100)
}
