//! Parses the headers of a call, and refuses the call if they are invalid.
//!
//! Codes, HTTP statuses and the order of the checks are grpc-go's (`http2_server.go`).

use std::borrow::Cow;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use tonic::Status;

use super::Method;
use crate::api::rpc::api::{METHODS, RunMethod};
use crate::api::rpc::status;

const GRPC: &[u8] = b"application/grpc";

/// The encoding of metadata whose name ends in `-bin`.
const BINARY: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

#[derive(Default)]
pub(super) struct CallMetadata<'h> {
    verb: &'h [u8],
    path: &'h [u8],
    content_type: Option<&'h [u8]>,
    encoding: Option<&'h [u8]>,
    user_agent: Option<&'h [u8]>,
    /// The name and value of an invalid header.
    malformed: Option<(&'h [u8], &'h [u8])>,
    pub(super) client_api_version: Option<&'h [u8]>,
    /// The call fails if this member knows no leader (GEN-18).
    pub(super) requires_leader: bool,
    pub(super) timeout: Option<Duration>,
    /// From the header `token`, or else from `authorization` (GEN-21).
    pub(super) token: Option<&'h [u8]>,
    /// True if a JSON gateway makes the call on behalf of its client.
    pub(super) is_proxied: bool,
    pub(super) traceparent: Option<&'h [u8]>,
}

impl<'h> CallMetadata<'h> {
    /// Parses the request headers. If a header is repeated, its first value is used.
    pub(super) fn read(
        verb: &'h [u8],
        path: &'h [u8],
        fields: impl Iterator<Item = (&'h [u8], &'h [u8])>,
    ) -> CallMetadata<'h> {
        let mut metadata = CallMetadata {
            verb,
            path,
            ..CallMetadata::default()
        };
        let (mut leader, mut authorization, mut proxied, mut host) = (None, None, None, None);
        for (name, value) in fields {
            let field = match name {
                b"content-type" => &mut metadata.content_type,
                b"grpc-encoding" => &mut metadata.encoding,
                b"client-api-version" => &mut metadata.client_api_version,
                b"user-agent" => &mut metadata.user_agent,
                b"token" => &mut metadata.token,
                b"traceparent" => &mut metadata.traceparent,
                b"hasleader" => &mut leader,
                b"authorization" => &mut authorization,
                b"grpcgateway-accept" => &mut proxied,
                _ => {
                    let is_valid = match name {
                        b"grpc-timeout" => {
                            metadata.timeout = parse_timeout(value);
                            metadata.timeout.is_some()
                        }
                        b"host" => host.replace(value).is_none(),
                        _ => !name.ends_with(b"-bin") || BINARY.decode(value).is_ok(),
                    };
                    if !is_valid {
                        metadata.malformed = Some((name, value));
                    }
                    continue;
                }
            };
            field.get_or_insert(value);
        }
        metadata.requires_leader = matches!(leader, Some(b"true"));
        metadata.token = metadata.token.or(authorization);
        metadata.is_proxied = proxied.is_some();
        metadata
    }

    /// Returns the method to call, or the HTTP status and gRPC status of the refusal.
    pub(super) fn check(&self) -> Result<&'static (Method, RunMethod), (u16, Status)> {
        if self.subtype().is_none() {
            let given = quoted(self.content_type.unwrap_or_default());
            let text = format!("invalid gRPC request content-type {given}");
            return Err((415, Status::invalid_argument(text)));
        }
        if let Some((name, value)) = self.malformed {
            let text = format!("malformed {}: {}", name.escape_ascii(), quoted(value));
            return Err((400, Status::internal(text)));
        }
        if self.verb != b"POST" {
            let verb = quoted(self.verb);
            let text = format!("Received a HEADERS frame with :method {verb} which should be POST");
            return Err((405, Status::internal(text)));
        }
        if self.timeout.is_some_and(|timeout| timeout.as_micros() == 0) {
            return Err((200, status::DEADLINE_EXCEEDED.into()));
        }
        // Frequent methods are listed first, so a linear search beats hashing the path.
        let method = METHODS
            .iter()
            .find(|(method, _)| method.path.as_bytes() == self.path);
        let text = match (method, self.encoding.unwrap_or_default()) {
            (Some(method), b"" | b"identity" | b"gzip") => return Ok(method),
            (Some(_), other) => format!(
                "grpc: Decompressor is not installed for grpc-encoding {}",
                quoted(other)
            ),
            (None, _) => unknown_path(&String::from_utf8_lossy(self.path)),
        };
        Err((200, Status::unimplemented(text)))
    }

    /// Whether the call comes from etcd's Go client. A generated Go client sends no API version.
    pub(super) fn is_of_go_client(&self) -> bool {
        self.client_api_version.is_some() && self.has_product(b"grpc-go/")
    }

    pub(super) fn is_of_tonic(&self) -> bool {
        self.has_product(b"tonic/")
    }

    /// Libraries add their own name to the user agent that a program has set.
    fn has_product(&self, prefix: &[u8]) -> bool {
        let user_agent = self.user_agent.unwrap_or_default();
        let mut products = user_agent.split(|byte| *byte == b' ');
        products.any(|product| product.starts_with(prefix))
    }

    pub(super) fn is_gzip(&self) -> bool {
        matches!(self.encoding, Some(b"gzip"))
    }

    /// The response's content type, which echoes the request's codec suffix.
    pub(super) fn response_type(&self) -> Cow<'static, [u8]> {
        match self.subtype() {
            None | Some([]) => GRPC.into(),
            Some(subtype) => [GRPC, b"+", subtype].concat().into(),
        }
    }

    /// The codec suffix after `application/grpc`, possibly empty. `None` if the call is not gRPC.
    fn subtype(&self) -> Option<&[u8]> {
        match self.content_type?.strip_prefix(GRPC)? {
            subtype @ [] | [b'+' | b';', subtype @ ..] => Some(subtype),
            _ => None,
        }
    }
}

/// Parses `grpc-timeout`: up to eight digits, followed by a unit.
fn parse_timeout(value: &[u8]) -> Option<Duration> {
    let (unit, digits) = value.split_last()?;
    if digits.len() > 8 || !digits.first()?.is_ascii_digit() {
        return None;
    }
    let amount: u64 = str::from_utf8(digits).ok()?.parse().ok()?;
    Some(match unit {
        b'H' => Duration::from_secs(amount * 3600),
        b'M' => Duration::from_secs(amount * 60),
        b'S' => Duration::from_secs(amount),
        b'm' => Duration::from_millis(amount),
        b'u' => Duration::from_micros(amount),
        b'n' => Duration::from_nanos(amount),
        _ => return None,
    })
}

fn unknown_path(path: &str) -> String {
    let is_known = |service| METHODS.iter().any(|(method, _)| method.service == service);
    match path.strip_prefix('/').unwrap_or_default().rsplit_once('/') {
        Some((service, name)) if is_known(service) => {
            format!("unknown method {name} for service {service}")
        }
        Some((service, _)) => format!("unknown service {service}"),
        None => format!("malformed method name: {path:?}"),
    }
}

fn quoted(value: &[u8]) -> String {
    format!("\"{}\"", value.escape_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_have_up_to_eight_digits_and_a_unit() {
        let micros = |text: &str| Some(parse_timeout(text.as_bytes())?.as_micros());
        let valid = ["7000n", "7u", "250m", "5S", "3M"].map(micros);
        assert_eq!(valid, [7, 7, 250_000, 5_000_000, 180_000_000].map(Some));
        assert_eq!(micros("99999999H"), Some(359_999_996_400_000_000));
        for invalid in ["", "S", "5", "123456789S", "5s", "-1S", "+1S", "1.5S"] {
            assert_eq!(micros(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn only_a_first_value_of_true_requires_a_leader() {
        let requires = |values: [&str; 2]| {
            let fields = values.map(|value| (&b"hasleader"[..], value.as_bytes()));
            CallMetadata::read(b"", b"", fields.into_iter()).requires_leader
        };
        assert!(requires(["true", "false"]) && !requires(["TRUE", "true"]));
    }
}
