//! The byte layout of row keys, except for the plain names in `Meta`.
//!
//! All numbers are big-endian, so byte order equals numeric order.
//!
//! | row | layout |
//! |---|---|
//! | `Current`, the store's revision | empty (user keys are never empty) |
//! | `Current`, a live key | the user key |
//! | `Log` | main: 8 bytes, sub: 4 bytes |
//! | `Deleted`, by user key | `k`, user key |
//! | `Deleted`, by revision | `r`, main: 8 bytes, sub: 4 bytes |
//! | `Deleted`, a superseded value | `v`, main: 8 bytes, sub: 4 bytes |
//! | `Values` | main: 8 bytes, sub: 4 bytes |
//!
//! A main revision is never negative, and a command has fewer than 2^32 changes. Both are asserted.

use super::{Column, StorageError};

/// The row of `Current` with the store's revision. It sorts before every user key.
pub const REVISION: &[u8] = b"";

/// Length of a revision in a key.
pub(crate) const REVISION_LEN: usize = 12;

const BY_KEY: u8 = b'k';
const BY_REVISION: u8 = b'r';
const SUPERSEDED: u8 = b'v';

/// The prefixes of the `r` and `v` rows in `Deleted`.
pub(crate) const DELETED_BY_REVISION: &[u8] = &[BY_REVISION];
pub(crate) const SUPERSEDED_VALUES: &[u8] = &[SUPERSEDED];

/// Encodes a revision as the key of a row in `Log` or `Values`.
pub(crate) fn log(main: i64, sub: u32) -> [u8; REVISION_LEN] {
    assert!(main >= 0, "revisions are never negative");
    let mut key = [0; REVISION_LEN];
    key[..8].copy_from_slice(&main.to_be_bytes());
    key[8..].copy_from_slice(&sub.to_be_bytes());
    key
}

/// Decodes the output of [`log`], from a key or a value. `None` if the bytes are not a revision.
pub(crate) fn parse_revision(bytes: &[u8]) -> Option<(i64, u32)> {
    let (main, sub) = bytes.split_first_chunk()?;
    let main = i64::from_be_bytes(*main);
    let sub = u32::from_be_bytes(sub.try_into().ok()?);
    (main >= 0).then_some((main, sub))
}

/// The reverse of [`log`] for a key read from the `Log` column.
pub(crate) fn parse_log(key: &[u8]) -> Result<(i64, u32), StorageError> {
    parse_revision(key)
        .ok_or_else(|| StorageError::corrupt(Column::Log, key, "the key is not a revision"))
}

/// The row key in `Deleted` that indexes a deletion by its user key.
pub(crate) fn deleted_by_key(user_key: &[u8]) -> Vec<u8> {
    [&[BY_KEY], user_key].concat()
}

/// The user key in a `Deleted` row's key.
pub(crate) fn parse_deleted_by_key(key: &[u8]) -> Result<&[u8], StorageError> {
    match key.split_first() {
        Some((&BY_KEY, user_key)) if !user_key.is_empty() => Ok(user_key),
        _ => Err(malformed(key, "a user key")),
    }
}

/// The row key in `Deleted` that indexes a deletion by its revision.
pub(crate) fn deleted_by_revision(main: i64, sub: u32) -> [u8; 1 + REVISION_LEN] {
    let mut key = [BY_REVISION; 1 + REVISION_LEN];
    key[1..].copy_from_slice(&log(main, sub));
    key
}

/// The reverse of `deleted_by_revision`.
pub(crate) fn parse_deleted_by_revision(key: &[u8]) -> Result<(i64, u32), StorageError> {
    let revision = key.strip_prefix(&[BY_REVISION]).and_then(parse_revision);
    revision.ok_or_else(|| malformed(key, "a deletion"))
}

/// The row key in `Deleted` for a change that superseded a large value.
pub(crate) fn superseded_value(main: i64, sub: u32) -> [u8; 1 + REVISION_LEN] {
    let mut key = [SUPERSEDED; 1 + REVISION_LEN];
    key[1..].copy_from_slice(&log(main, sub));
    key
}

/// The reverse of [`superseded_value`].
pub(crate) fn parse_superseded_value(key: &[u8]) -> Result<(i64, u32), StorageError> {
    let revision = key.strip_prefix(&[SUPERSEDED]).and_then(parse_revision);
    revision.ok_or_else(|| malformed(key, "a change"))
}

fn malformed(key: &[u8], expected: &str) -> StorageError {
    let problem = format!("the key does not name {expected}");
    StorageError::corrupt(Column::Deleted, key, problem)
}

/// The smallest key greater than `key`.
pub(crate) fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// The exclusive end of the range of keys that begin with `prefix`. Returns `None` if the range is
/// unbounded, because the prefix is empty or consists of 0xff bytes.
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|&byte| byte != 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn revisions_round_trip_and_keep_their_order(a in (0..i64::MAX, any::<u32>()), b in (0..i64::MAX, any::<u32>())) {
            prop_assert_eq!(parse_log(&log(a.0, a.1)).unwrap(), a);
            prop_assert_eq!(log(a.0, a.1).cmp(&log(b.0, b.1)), a.cmp(&b));
            prop_assert_eq!(parse_deleted_by_revision(&deleted_by_revision(a.0, a.1)).unwrap(), a);
            prop_assert_eq!(parse_superseded_value(&superseded_value(a.0, a.1)).unwrap(), a);
        }

        #[test]
        fn user_keys_round_trip_and_keep_their_order(
            a in prop::collection::vec(any::<u8>(), 1..8), b in prop::collection::vec(any::<u8>(), 1..8),
        ) {
            let row = deleted_by_key(&a);
            prop_assert_eq!(parse_deleted_by_key(&row).unwrap(), a.as_slice());
            prop_assert_eq!(deleted_by_key(&a).cmp(&deleted_by_key(&b)), a.cmp(&b));
            prop_assert!(deleted_by_key(&a).as_slice() < DELETED_BY_REVISION);
        }

        #[test]
        fn a_prefix_end_bounds_exactly_the_prefix(
            prefix in prop::collection::vec(any::<u8>(), 0..4), key in prop::collection::vec(any::<u8>(), 0..6),
        ) {
            let inside = key >= prefix && prefix_end(&prefix).is_none_or(|end| key < end);
            prop_assert_eq!(inside, key.starts_with(&prefix));
        }
    }

    #[test]
    fn foreign_keys_are_refused() {
        assert!(parse_log(b"short").is_err());
        assert!(parse_revision(&[0xff; REVISION_LEN]).is_none());
        assert!(parse_deleted_by_key(b"k").is_err());
        assert!(parse_deleted_by_key(b"rx").is_err());
        assert!(parse_deleted_by_revision(b"r").is_err());
    }
}
