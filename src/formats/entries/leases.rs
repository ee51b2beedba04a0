//! Finds the lease that an entry grants or revokes, without decoding other commands.

use super::messages::field;
use crate::formats::earlier::first_format;
use crate::formats::wal::{Entry, EntryType};
use crate::proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};
use crate::proto::{codec, fields};

/// An attempt to grant or revoke a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseEntry {
    pub id: i64,
    /// The requested TTL of a grant. `None` for a revocation.
    pub ttl_seconds: Option<i64>,
}

/// Reads an entry of either format. Returns `None` for all other commands. That includes
/// undecodable ones, which stop the member when it applies them.
pub(crate) fn lease_entry(entry: &Entry) -> Option<LeaseEntry> {
    if entry.entry_type != EntryType::EntryNormal {
        return None;
    }
    let mut fields = fields::delimited(&entry.data).map_while(Result::ok);
    fields.find_map(|(number, content)| {
        let content = || entry.data.slice_ref(content);
        let (id, ttl_seconds) = match number {
            field::LEASE_GRANT => {
                let grant: LeaseGrantRequest = codec::decode(content()).ok()?;
                (grant.id, Some(grant.ttl))
            }
            field::LEASE_REVOKE | first_format::LEASE_EXPIRY => {
                let revocation: LeaseRevokeRequest = codec::decode(content()).ok()?;
                (revocation.id, None)
            }
            _ => return None,
        };
        Some(LeaseEntry { id, ttl_seconds })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::formats::earlier::tests::first_format_entry;
    use crate::formats::entries::encode;
    use crate::proto::etcdserverpb::PutRequest;
    use crate::state::machine::command::{Body, Header, LeaseExpiry};

    #[test]
    fn grants_revocations_and_expiries_name_their_lease_in_both_formats() {
        let put = PutRequest {
            lease: 7,
            ..PutRequest::default()
        };
        let found = |id, ttl_seconds| Some(LeaseEntry { id, ttl_seconds });
        let cases: [(Body, _, _); 4] = [
            (
                LeaseGrantRequest { ttl: 1, id: 7 }.into(),
                "lease grant",
                found(7, Some(1)),
            ),
            (
                LeaseRevokeRequest { id: -7 }.into(),
                "lease revoke with a negative id",
                found(-7, None),
            ),
            (
                LeaseExpiry { id: 7, term: 2 }.into(),
                "lease expiry",
                found(7, None),
            ),
            (put.into(), "put with a lease", None),
        ];
        for (body, name, expected) in cases {
            let in_etcd_format = encode(Header::default(), body, || None);
            assert_eq!(lease_entry(&in_etcd_format), expected, "{name}");
            assert_eq!(lease_entry(&first_format_entry(name)), expected, "{name}");
        }
    }
}
