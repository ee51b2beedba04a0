//! Indexes and caches, which answer without reading the rows. All are derived from the rows.
//!
//! `key_cache` holds recently used keys. `counts` has the number and `size` of the live keys in any
//! range, and `past_counts` and `counted_ranges` remember counts of old revisions. `history_sizes`
//! has the size of old versions. `usage` combines both sizes for a prefix. `large_events` has the
//! large events that watch streams are sending.

pub(super) mod counted_ranges;
pub(super) mod counts;
pub(super) mod history_sizes;
pub(super) mod key_cache;
pub(super) mod large_events;
pub(super) mod past_counts;
pub(super) mod size;
pub(super) mod usage;
