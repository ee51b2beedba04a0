//! Reads keys and events, on any thread.
//!
//! A `view` picks a `source` of keys: `current`, or `history` with its `read_ahead` and `walk`.
//! `select` then applies the request's filters, order and limit, and sorts in a `ranking`. `values`
//! fetches large values, which `unread` leaves in the store until they are sent. `events` reads pages
//! of the past for watchers, and `event_runs` reads single events of a revision that is too large for
//! a page.

pub(super) mod current;
pub(super) mod event;
pub(super) mod event_runs;
pub(super) mod events;
mod history;
mod ranking;
mod read_ahead;
pub(super) mod select;
pub(super) mod source;
pub(super) mod unread;
pub(super) mod values;
pub(super) mod view;
mod walk;
