//! Encodes ASN.1 values. Nothing is validated, because many cases must be malformed.

use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::der::{Encode as _, Length};

pub type Der = Vec<u8>;

pub const BOOLEAN: u8 = 1;
pub const INTEGER: u8 = 2;
pub const BITS: u8 = 3;
pub const OCTETS: u8 = 4;
pub const OID: u8 = 6;
pub const UTF8: u8 = 12;
pub const NUMERIC: u8 = 18;
pub const PRINTABLE: u8 = 19;
pub const TELETEX: u8 = 20;
pub const IA5: u8 = 22;
pub const UTC_TIME: u8 = 23;
pub const GENERALIZED_TIME: u8 = 24;
pub const VISIBLE: u8 = 26;
pub const UNIVERSAL: u8 = 28;
pub const BMP: u8 = 30;

pub fn value(tag: u8, content: impl AsRef<[u8]>) -> Der {
    let content = content.as_ref();
    let length = Length::try_from(content.len()).unwrap().to_der().unwrap();
    [&[tag], &length[..], content].concat()
}

pub fn sequence(items: &[Der]) -> Der {
    value(0x30, items.concat())
}

pub fn set(items: &[Der]) -> Der {
    value(0x31, items.concat())
}

/// The primitive field `[number]`.
pub fn field(number: u8, content: impl AsRef<[u8]>) -> Der {
    value(0x80 | number, content)
}

/// The constructed field `[number]`. It is omitted if it has no items.
pub fn group(number: u8, items: &[Der]) -> Der {
    match items {
        [] => Der::new(),
        _ => value(0xa0 | number, items.concat()),
    }
}

/// A boolean whose default is false.
pub fn flag(is_set: bool) -> Der {
    match is_set {
        true => value(BOOLEAN, [0xff]),
        false => Der::new(),
    }
}

pub fn oid(dotted: &str) -> Der {
    value(OID, ObjectIdentifier::new_unwrap(dotted))
}

pub fn null() -> Der {
    value(5, [])
}
