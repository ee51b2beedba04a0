//! Watchers, and the delivery of events to them.
//!
//! ```text
//!  apply thread                          one stream (gRPC)
//!      |                                      ^
//!      | publish(revisions)                   | responses, in order
//!      v                                      |
//!  [state: watchers by key, ring]  ------> [bounded queue]
//!      |        ^                             ^
//!      | behind | caught up                   | whole pages
//!      v        |                             |
//!  [catch-up thread] <--- ring, or the store's log below it
//! ```
//!
//! A *synced* watcher gets each revision as soon as it is published. A watcher that is *behind* is
//! served by the catch-up thread, from the *ring* (recent revisions in memory) or from the store.
//! In both states:
//!
//! - Events arrive in order, without gaps or duplicates.
//! - A revision is never split across responses, and several share one only up to 1 MiB.
//! - With events, progress or a denial at revision r, the watcher has every event up to r.
//! - A stream's memory is bounded by its queue.
//! - The writer never waits for a reader, and readers do not wait for each other.
//!
//! Events arrive here already encoded, and all watchers share the bytes. Large previous values and
//! very large revisions stay `unread` until they are sent, and `past` keeps them readable across a
//! compaction. `rpc::watch` handles response headers, fragments and timers.

mod batch;
mod catch_up;
mod hub;
mod messages;
mod past;
mod queue;
mod ranges;
mod recent;
mod ring;
mod shared;
mod source;
mod spans;
mod state;
mod stream;
mod turn;
mod unread;
mod waiting;
mod watcher;

#[cfg(test)]
mod tests;

pub use catch_up::CatchUpScheduler;
pub use hub::Hub;
pub(crate) use hub::HubSettings;
pub use messages::{Body, CreateRequest};
pub(crate) use messages::{Filters, NO_WATCHER, Response, StreamEnd};
pub use stream::{Responses, StreamHandle};
pub(crate) use unread::UnreadEvents;
pub(crate) use waiting::FLOOD_PAUSE;
