//! The tag that says which client has sent a swap. Members take turns by it (`cluster::turns`).
//!
//! The tag is a field of the extension that `stele.Command` lacks, so the decoder skips it, as
//! etcd does. It is no part of the command: the machine never sees it.

use std::net::IpAddr;

use prost::Message;
use prost::encoding::message;

use super::messages::field;
use crate::formats::wal::Entry;
use crate::proto::fields;

/// A checksum of a client's host. Two hosts with the same tag only share a turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ClientTag(u32);

#[derive(Message)]
struct TaggedExtension {
    #[prost(fixed32, optional, tag = "2000")]
    client: Option<u32>,
}

impl ClientTag {
    /// An IPv4 address has the same tag when a socket reports it as an IPv6 address.
    pub(crate) fn of_address(address: IpAddr) -> ClientTag {
        let address = match address {
            IpAddr::V4(address) => address.to_ipv6_mapped(),
            IpAddr::V6(address) => address,
        };
        ClientTag(crc32c::crc32c(&address.octets()))
    }

    /// Stands for the host of a member whose address is not known.
    pub(crate) fn of_member(id: u64) -> ClientTag {
        ClientTag(crc32c::crc32c(&id.to_be_bytes()))
    }

    /// The tag in the entry of a transaction.
    pub(crate) fn of_entry(entry: &Entry) -> Option<ClientTag> {
        let mut found = fields::delimited(&entry.data).map_while(Result::ok);
        let (_, content) = found.find(|(number, _)| *number == field::EXTENSION)?;
        let extension = TaggedExtension::decode(content).ok()?;
        extension.client.map(ClientTag)
    }

    /// Adds the tag to the entry of a transaction.
    pub(crate) fn add_to(self, entry: &mut Entry) {
        let extension = TaggedExtension {
            client: Some(self.0),
        };
        let mut data = Vec::from(std::mem::take(&mut entry.data));
        // The log keeps this buffer in memory, so it must not double.
        data.reserve_exact(message::encoded_len(field::EXTENSION, &extension));
        message::encode(field::EXTENSION, &extension, &mut data);
        entry.data = data.into();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::formats::entries::{EntryDecoder, encode, proposal_id};
    use crate::proto::etcdserverpb::TxnRequest;
    use crate::state::machine::command::{Body, Origin};

    fn tag(address: &str) -> ClientTag {
        ClientTag::of_address(address.parse().unwrap())
    }

    #[test]
    fn a_tag_does_not_change_the_command() {
        let body = Body::Txn(TxnRequest::default());
        let plain = encode(Origin::Anybody.header(7), body, || None);
        let mut tagged = plain.clone();
        tag("10.0.0.1").add_to(&mut tagged);

        assert_eq!(ClientTag::of_entry(&plain), None);
        assert_eq!(ClientTag::of_entry(&tagged), Some(tag("10.0.0.1")));
        assert_eq!(tagged.data.len(), plain.data.len() + 10);
        assert_eq!(proposal_id(&tagged), Some(7));
        let decoder = EntryDecoder::default();
        assert_eq!(
            decoder.command(&tagged).unwrap(),
            decoder.command(&plain).unwrap()
        );
    }

    #[test]
    fn a_host_has_one_tag_on_sockets_of_both_families() {
        assert_eq!(tag("10.0.0.1"), tag("::ffff:10.0.0.1"));
        assert_ne!(tag("10.0.0.1"), tag("10.0.0.2"));
        assert_ne!(tag("fd00::1"), tag("fd00::2"));
    }
}
