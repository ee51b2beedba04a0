//! How a write rate is replicated and stored: as a [`Quota`] that limits nothing.
//!
//! | field of the quota | content |
//! |---|---|
//! | `prefix` | [`MARK`], then the rate's prefix |
//! | `max_bytes` | the bytes per second, negated |
//!
//! Stores, logs, snapshots and archives have rates in this form, so it must not change. Only positive
//! limits are enforced as quotas. Clients cannot set a negative limit, so no quota of theirs is
//! mistaken for a rate.

use bytes::Bytes;

use super::space::{Quota, WriteRate};

/// Lets a prefix have both a quota and a rate. The NUL bytes keep it apart from the prefixes in
/// use: a command line cannot contain them.
const MARK: &[u8] = b"\0write-rate\0";

impl WriteRate {
    /// The prefix of the quota that stores the rate of `prefix`.
    pub(crate) fn stored_prefix(prefix: &[u8]) -> Bytes {
        [MARK, prefix].concat().into()
    }

    pub(crate) fn to_stored(&self) -> Quota {
        assert!(self.bytes_per_second > 0, "a write rate is positive");
        Quota {
            prefix: WriteRate::stored_prefix(&self.prefix),
            max_keys: 0,
            max_bytes: -self.bytes_per_second,
        }
    }

    /// Returns `None` for an ordinary quota.
    pub(crate) fn from_stored(quota: &Quota) -> Option<WriteRate> {
        (quota.max_bytes < 0 && quota.prefix.starts_with(MARK)).then(|| WriteRate {
            prefix: quota.prefix.slice(MARK.len()..),
            bytes_per_second: quota.max_bytes.saturating_neg(),
        })
    }

    /// Whether a list of quotas, sorted by prefix, may contain a rate. Does not allocate.
    pub(crate) fn may_be_among(quotas: &[Quota]) -> bool {
        let first = quotas.get(quotas.partition_point(|quota| quota.prefix < MARK));
        first.is_some_and(|quota| quota.prefix.starts_with(MARK))
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn the_stored_form_is_fixed() {
        let rate = WriteRate {
            prefix: "/a/".into(),
            bytes_per_second: 2,
        };
        let row = b"\x0a\x0f\0write-rate\0/a/\x18\xfe\xff\xff\xff\xff\xff\xff\xff\xff\x01";
        assert_eq!(rate.to_stored().encode_to_vec(), row);
        let stored = Quota::decode(&row[..]).unwrap();
        assert_eq!(WriteRate::from_stored(&stored), Some(rate));
        let of_client = Quota {
            max_bytes: 2,
            ..stored
        };
        assert_eq!(WriteRate::from_stored(&of_client), None);
    }
}
