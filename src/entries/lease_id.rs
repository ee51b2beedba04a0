//! Finds the lease that an entry grants or revokes, without decoding other commands.

use super::fields;
use super::messages::field;
use crate::proto::codec;
use crate::proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};
use crate::wal::{Entry, EntryType};

/// `Command.lease_expiry` of the first format. Its id has the field number of a revocation's id.
const LEASE_EXPIRY: u32 = 1303;

/// The id of the lease that the entry tries to grant or revoke, in either format. Returns `None`
/// for all other entries. That includes undecodable ones, which stop the member when it applies
/// them.
pub fn lease_id(entry: &Entry) -> Option<i64> {
    if entry.entry_type != EntryType::EntryNormal {
        return None;
    }
    let mut fields = fields::delimited(&entry.data).map_while(Result::ok);
    fields.find_map(|(number, content)| {
        let content = || entry.data.slice_ref(content);
        match number {
            field::LEASE_GRANT => Some(codec::decode::<LeaseGrantRequest>(content()).ok()?.id),
            field::LEASE_REVOKE | LEASE_EXPIRY => {
                Some(codec::decode::<LeaseRevokeRequest>(content()).ok()?.id)
            }
            _ => None,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entries::{encode, in_first_format};
    use crate::machine::command::{Body, Header, LeaseExpiry};
    use crate::proto::etcdserverpb::PutRequest;

    #[test]
    fn grants_revocations_and_expiries_name_their_lease_in_both_formats() {
        let put = PutRequest {
            lease: 7,
            ..PutRequest::default()
        };
        let cases: [(Body, _); 4] = [
            (LeaseGrantRequest { ttl: 60, id: 7 }.into(), Some(7)),
            (LeaseRevokeRequest { id: -7 }.into(), Some(-7)),
            (LeaseExpiry { id: 7, term: 3 }.into(), Some(7)),
            (put.into(), None),
        ];
        for (body, id) in cases {
            let in_etcd_format = encode(Header::default(), body.clone(), || None);
            assert_eq!(lease_id(&in_etcd_format), id, "{body:?}");
            assert_eq!(lease_id(&in_first_format(Header::default(), body)), id);
        }
    }
}
