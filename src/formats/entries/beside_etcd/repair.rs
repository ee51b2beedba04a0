//! Repairs an entry that etcd 3.5 and 3.6 can decode, but prost cannot.
//!
//! Those releases copy a client's unknown fields into the log, and check them less strictly than
//! prost does. They also accept any bytes in a string field. The names of users and
//! roles must keep their exact bytes. They are therefore *widened*: each byte becomes the character
//! with the same number, as in Latin-1. `Header::name` turns them back into bytes.

use prost::encoding::{self, MAX_TAG, WireType};

use crate::formats::entries::messages::field;

/// Copies an `InternalRaftRequest`. In the copy, all names of users and roles are widened, and all
/// other strings are UTF-8.
pub(crate) fn request(request: &[u8]) -> Option<Vec<u8>> {
    rewrite(request, |kind, content| {
        let (names, secrets): (&[u32], &[u32]) = match kind {
            field::MEMBER_ATTRIBUTES => return member_attributes(content),
            field::TXN => return txn(content),
            field::HEADER => (&[2], &[]),
            field::USER_ADD => (&[1], &[2, 4]),
            field::USER_CHANGE_PASSWORD | field::AUTHENTICATE => (&[1], &[2, 3]),
            field::USER_GRANT_ROLE | field::USER_REVOKE_ROLE => (&[1, 2], &[]),
            field::USER_DELETE
            | field::ROLE_ADD
            | field::ROLE_DELETE
            | field::ROLE_GRANT_PERMISSION
            | field::ROLE_REVOKE_PERMISSION => (&[1], &[]),
            _ => return flat(content),
        };
        rewrite(content, |number, bytes| {
            if let (field::USER_ADD, 3) | (field::ROLE_GRANT_PERMISSION, 2) = (kind, number) {
                return flat(bytes);
            }
            // A secret is never turned back. An odd hash is not base64 in either form, and no
            // client can send an odd password to stele.
            let is_odd_secret = secrets.contains(&number) && str::from_utf8(bytes).is_err();
            Some(match names.contains(&number) || is_odd_secret {
                true => String::from_iter(bytes.iter().copied().map(char::from)).into(),
                false => bytes.to_vec(),
            })
        })
    })
}

/// etcd stores a member's name and client URLs as JSON, and Go's encoder replaces each invalid byte
/// with U+FFFD.
fn member_attributes(request: &[u8]) -> Option<Vec<u8>> {
    rewrite(request, |_, attributes| {
        rewrite(attributes, |_, bytes| {
            let mut text = String::new();
            for chunk in bytes.utf8_chunks() {
                text.push_str(chunk.valid());
                text.extend(chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER));
            }
            Some(text.into())
        })
    })
}

fn txn(request: &[u8]) -> Option<Vec<u8>> {
    rewrite(request, |number, content| match number {
        1 => flat(content),
        2 | 3 => rewrite(content, |number, op| match number {
            1..=3 => flat(op),
            4 => txn(op),
            _ => Some(Vec::new()),
        }),
        _ => Some(Vec::new()),
    })
}

/// Copies a message that contains no other message.
fn flat(message: &[u8]) -> Option<Vec<u8>> {
    rewrite(message, |_, content| Some(content.to_vec()))
}

/// Copies a message's numbers and length-delimited fields. `change` gives the new content of the
/// latter. etcd's requests have no fields of other wire types. As in etcd's decoder, any end tag
/// closes a group, and a field number has 32 bits.
fn rewrite(mut rest: &[u8], change: impl Fn(u32, &[u8]) -> Option<Vec<u8>>) -> Option<Vec<u8>> {
    let (mut copy, mut open_groups) = (Vec::with_capacity(rest.len()), 0_usize);
    while !rest.is_empty() {
        let key = varint(&mut rest)?;
        let number = (key >> 3) as u32;
        let is_kept = open_groups == 0 && (1..=MAX_TAG).contains(&number);
        match WireType::try_from(key & 7).ok()? {
            WireType::Varint => {
                let value = varint(&mut rest)?;
                if is_kept {
                    encoding::uint64::encode(number, &value, &mut copy);
                }
            }
            WireType::LengthDelimited => {
                let len = usize::try_from(varint(&mut rest)?).ok()?;
                let content = rest.split_off(..len)?;
                if is_kept {
                    encoding::bytes::encode(number, &change(number, content)?, &mut copy);
                }
            }
            WireType::SixtyFourBit => rest = rest.get(8..)?,
            WireType::ThirtyTwoBit => rest = rest.get(4..)?,
            WireType::StartGroup => open_groups += 1,
            WireType::EndGroup => open_groups = open_groups.checked_sub(1)?,
        }
    }
    (open_groups == 0).then_some(copy)
}

/// Unlike prost, etcd's decoder ignores the bits beyond the 64th.
fn varint(rest: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = rest.split_off_first()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}
