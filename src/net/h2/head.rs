//! The decoded header fields of a request, and the rules for them (RFC 9113, 8.2 and 8.3).
//!
//! `:authority` is not checked. gRPC clients send their target address unchanged,
//! such as `#initially=[127.0.0.1:2379]` or `/run/etcd.sock`, and etcd accepts it.

use http::uri::{Authority, Scheme};
use http::{Request, Uri, Version, header};

use super::limits::MAX_HEADER_BYTES;

/// A field's size is the length of its name and value plus this overhead (RFC 7541, 4.1).
pub(super) const FIELD_OVERHEAD_BYTES: usize = 32;

/// The header fields of one request. A connection reuses the buffers for the next request.
#[derive(Default)]
pub struct Head {
    bytes: Vec<u8>,
    /// `:method`, `:scheme`, `:path` and `:authority`.
    pseudo: [Option<FieldSpan>; 4],
    regular: Vec<FieldSpan>,
    /// The total size of all fields. Fields beyond `MAX_HEADER_BYTES` are counted but not kept.
    pub(super) size_bytes: usize,
    pub(super) content_length: Option<usize>,
    pub(super) is_malformed: bool,
}

/// Offsets into [`Head::bytes`].
#[derive(Clone, Copy)]
struct FieldSpan {
    name: usize,
    value: usize,
    end: usize,
}

impl Head {
    pub fn method(&self) -> &[u8] {
        self.pseudo_value(0)
    }

    pub fn scheme(&self) -> &[u8] {
        self.pseudo_value(1)
    }

    /// The path with its query.
    pub fn path(&self) -> &[u8] {
        self.pseudo_value(2)
    }

    /// The value of `:authority`, or an empty slice if the client sent none.
    pub fn authority(&self) -> &[u8] {
        self.pseudo_value(3)
    }

    /// Names and values of all fields except pseudo-headers, in order. Names are lowercase.
    pub fn fields(&self) -> impl Iterator<Item = (&[u8], &[u8])> + Clone {
        let field = |at: &FieldSpan| self.bytes[at.name..at.end].split_at(at.value - at.name);
        self.regular.iter().map(field)
    }

    pub fn get(&self, name: impl AsRef<[u8]>) -> Option<&[u8]> {
        let found = self.fields().find(|field| field.0 == name.as_ref());
        found.map(|field| field.1)
    }

    /// Copies the fields into a request. If `:authority` is not valid in a URI, it is passed as the
    /// `Host` header instead.
    ///
    /// # Errors
    /// If the `http` crate refuses the method, the path or the number of fields.
    pub fn to_request(&self) -> Result<Request<()>, http::Error> {
        let mut request = Request::builder().version(Version::HTTP_2);
        let mut uri = Uri::builder().path_and_query(self.path());
        match (
            Scheme::try_from(self.scheme()),
            Authority::try_from(self.authority()),
        ) {
            (Ok(scheme), Ok(authority)) => uri = uri.scheme(scheme).authority(authority),
            _ if self.authority().is_empty() => {}
            _ => request = request.header(header::HOST, self.authority()),
        }
        for (name, value) in self.fields() {
            request = request.header(name, value);
        }
        request.method(self.method()).uri(uri.build()?).body(())
    }

    pub(super) fn is_valid_request(&self) -> bool {
        !self.is_malformed && (0..3).all(|required| !self.pseudo_value(required).is_empty())
    }

    pub(super) fn is_valid_trailers(&self) -> bool {
        !self.is_malformed && self.pseudo.iter().all(Option::is_none)
    }

    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.regular.clear();
        self.pseudo = [None; 4];
        self.size_bytes = 0;
        self.content_length = None;
        self.is_malformed = false;
    }

    pub(super) fn push(&mut self, name: &[u8], value: &[u8]) {
        self.size_bytes += name.len() + value.len() + FIELD_OVERHEAD_BYTES;
        if self.size_bytes > MAX_HEADER_BYTES {
            return;
        }
        let start = self.bytes.len();
        self.bytes.extend_from_slice(name);
        self.bytes.extend_from_slice(value);
        let span = FieldSpan {
            name: start,
            value: start + name.len(),
            end: self.bytes.len(),
        };
        let slot = match name {
            b":method" => 0,
            b":scheme" => 1,
            b":path" => 2,
            b":authority" => 3,
            b"content-length" => {
                let length = str::from_utf8(value)
                    .ok()
                    .and_then(|text| text.parse().ok());
                self.content_length = self.content_length.or(length);
                self.is_malformed |= length.is_none() || self.content_length != length;
                return self.regular.push(span);
            }
            _ => {
                self.is_malformed |= name.starts_with(b":") || is_http1_only(name, value);
                return self.regular.push(span);
            }
        };
        self.is_malformed |= self.pseudo[slot].replace(span).is_some() || !self.regular.is_empty();
    }

    fn pseudo_value(&self, slot: usize) -> &[u8] {
        self.pseudo[slot].map_or(&[], |at| &self.bytes[at.value..at.end])
    }
}

/// Whether HTTP/2 forbids this field, because it describes an HTTP/1 connection.
pub(super) fn is_http1_only(name: &[u8], value: &[u8]) -> bool {
    match name {
        b"connection" | b"keep-alive" | b"proxy-connection" => true,
        b"transfer-encoding" | b"upgrade" => true,
        b"te" => value != b"trailers",
        _ => false,
    }
}

pub(super) fn has_valid_characters(name: &[u8], value: &[u8]) -> bool {
    let name = name.strip_prefix(b":").unwrap_or(name);
    let fits_name = |byte: &u8| {
        matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-') || b"_.!#$%&'*+^`|~".contains(byte)
    };
    let fits_value = |byte: &u8| !byte.is_ascii_control() || *byte == b'\t';
    !name.is_empty() && name.iter().all(fits_name) && value.iter().all(fits_value)
}
