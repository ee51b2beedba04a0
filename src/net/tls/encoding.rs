//! Reads the ASN.1 strings and lists of a certificate, and refuses what Go's parser refuses.

use x509_cert::der::asn1::AnyRef;
use x509_cert::der::{self, Reader as _, SliceReader, Tag, Tagged as _};

/// What is wrong with a certificate's encoding.
#[derive(Debug)]
pub(super) struct Malformed(pub(super) String);

impl From<der::Error> for Malformed {
    fn from(error: der::Error) -> Malformed {
        Malformed(error.to_string())
    }
}

pub(super) fn malformed<T>(problem: impl Into<String>) -> Result<T, Malformed> {
    Err(Malformed(problem.into()))
}

/// The elements of a set or a tagged list, in their stored order.
pub(super) fn elements(list: AnyRef<'_>) -> der::Result<Vec<AnyRef<'_>>> {
    let mut reader = SliceReader::new(list.value())?;
    let mut elements = Vec::new();
    while !reader.is_finished() {
        elements.push(reader.decode()?);
    }
    Ok(elements)
}

/// Decodes a string of any type that a subject may have.
pub(super) fn text(string: AnyRef<'_>) -> Result<String, Malformed> {
    let bytes = string.value();
    let latin1 = |is_allowed: fn(&u8) -> bool| {
        let character = |byte| is_allowed(byte).then(|| char::from(*byte));
        bytes.iter().map(character).collect()
    };
    let decoded = match string.tag() {
        Tag::Utf8String => String::from_utf8(bytes.to_vec()).ok(),
        Tag::PrintableString => latin1(is_printable),
        Tag::Ia5String => latin1(u8::is_ascii),
        Tag::NumericString => latin1(|byte| matches!(byte, b'0'..=b'9' | b' ')),
        Tag::TeletexString => latin1(|_| true),
        Tag::BmpString => ucs2(bytes),
        _ => None,
    };
    let problem = || format!("a name has an invalid or unsupported {}", string.tag());
    decoded.ok_or_else(|| Malformed(problem()))
}

/// The standard lacks `*` and `&`, but real certificates have them.
#[expect(clippy::trivially_copy_pass_by_ref, reason = "like `u8::is_ascii`")]
fn is_printable(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte)
}

fn ucs2(bytes: &[u8]) -> Option<String> {
    let bytes = bytes.strip_suffix(&[0, 0]).unwrap_or(bytes);
    let character = |pair: &[u8]| match u16::from_be_bytes(pair.try_into().ok()?) {
        // Unicode reserves these for internal use.
        0xfdd0..=0xfdef | 0xfffe.. => None,
        unit => char::from_u32(unit.into()),
    };
    bytes.chunks(2).map(character).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_string_type_has_its_own_characters() {
        let cases: [(Tag, &[u8], Option<&str>); 10] = [
            (Tag::TeletexString, b"app_\xe9", Some("app_é")),
            (Tag::BmpString, b"\0a\x65\xe5\0\0", Some("a日")),
            (Tag::BmpString, b"\0a\0", None),
            (Tag::BmpString, b"\xd8\x3d\xde\x00", None),
            (Tag::PrintableString, b"*.a&b", Some("*.a&b")),
            (Tag::PrintableString, b"app_user", None),
            (Tag::NumericString, b"1 2", Some("1 2")),
            (Tag::Ia5String, "é".as_bytes(), None),
            (Tag::Utf8String, b"\xe9", None),
            (Tag::OctetString, b"root", None),
        ];
        for (tag, bytes, expected) in cases {
            let decoded = text(AnyRef::new(tag, bytes).unwrap()).ok();
            assert_eq!(decoded.as_deref(), expected, "{tag} {bytes:?}");
        }
    }
}
