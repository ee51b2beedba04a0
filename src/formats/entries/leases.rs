//! Finds the lease that an entry grants or revokes, without decoding other commands.

use super::messages::field;
use crate::formats::wal::{Entry, EntryType};
use crate::proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};
use crate::proto::{codec, fields};

/// `Command.lease_expiry` of the first format. Its id has the field number of a revocation's id.
const LEASE_EXPIRY: u32 = 1303;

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
            field::LEASE_REVOKE | LEASE_EXPIRY => {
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
    use crate::formats::entries::{encode, in_first_format};
    use crate::proto::etcdserverpb::PutRequest;
    use crate::state::machine::command::{Body, Header, LeaseExpiry};

    #[test]
    fn grants_revocations_and_expiries_name_their_lease_in_both_formats() {
        let put = PutRequest {
            lease: 7,
            ..PutRequest::default()
        };
        let found = |id, ttl_seconds| Some(LeaseEntry { id, ttl_seconds });
        let cases: [(Body, _); 4] = [
            (
                LeaseGrantRequest { ttl: 60, id: 7 }.into(),
                found(7, Some(60)),
            ),
            (LeaseRevokeRequest { id: -7 }.into(), found(-7, None)),
            (LeaseExpiry { id: 7, term: 3 }.into(), found(7, None)),
            (put.into(), None),
        ];
        for (body, expected) in cases {
            let in_etcd_format = encode(Header::default(), body.clone(), || None);
            assert_eq!(lease_entry(&in_etcd_format), expected, "{body:?}");
            assert_eq!(
                lease_entry(&in_first_format(Header::default(), body)),
                expected
            );
        }
    }
}
