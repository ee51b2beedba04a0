//! What the project's own tests need beyond the public API. Nothing here is promised.
//!
//! The module exists only with the feature `internals`. It has functions that forward to
//! `pub(crate)` items, and re-exports of `pub` items from private modules.
