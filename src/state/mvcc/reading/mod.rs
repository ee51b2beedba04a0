//! Reads keys and events, on any thread.
//!
//! A `view` picks a `source` of keys: `current`, or `history` with its `shortcuts`. `select` then
//! applies the request's filters, order and limit. `values` fetches large values, which `unread`
//! leaves in the store until they are sent. `events` reads the past for watchers.

pub(super) mod current;
pub(super) mod events;
mod history;
pub(super) mod select;
mod shortcuts;
pub(super) mod source;
pub(super) mod unread;
pub(super) mod values;
pub(super) mod view;
