//! Derives a call's metadata and timeout from the request headers, by grpc-gateway's rules.

use std::time::Duration;

use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD};
use http::{HeaderMap, HeaderName, HeaderValue, header};
use tonic::{Result, Status};

use crate::net::CallTimeout;

/// Headers with this prefix become metadata, without the prefix.
const PREFIX: &str = "grpc-metadata-";

/// Clients may not set this metadata, because the services read it as transport headers.
const RESERVED: [&str; 4] = ["content-type", "grpc-encoding", "grpc-timeout", "host"];

pub(super) fn from_headers(headers: &HeaderMap) -> Result<HeaderMap> {
    let grpc = HeaderValue::from_static("application/grpc");
    let mut metadata = HeaderMap::from_iter([(header::CONTENT_TYPE, grpc)]);
    for (name, value) in headers {
        if *name == header::AUTHORIZATION {
            metadata.append(header::AUTHORIZATION, value.clone());
        }
        let Some(own) = name.as_str().strip_prefix(PREFIX) else {
            continue;
        };
        if own.ends_with("-bin") {
            check_base64(own, value)?;
        }
        let is_text = value.to_str().is_ok_and(|text| !text.contains('\t'));
        if let Ok(own) = HeaderName::try_from(own)
            && is_text
            && !RESERVED.contains(&own.as_str())
        {
            metadata.append(own, value.clone());
        }
    }
    Ok(metadata)
}

fn check_base64(name: &str, value: &HeaderValue) -> Result<()> {
    let decoded = match value.len() % 4 {
        0 => BASE64_STANDARD.decode(value),
        _ => BASE64_STANDARD_NO_PAD.decode(value),
    };
    let invalid = |error| format!("invalid binary header {PREFIX}{name}: {error}");
    decoded.map_err(invalid).map_err(Status::invalid_argument)?;
    Ok(())
}

/// Parses the `grpc-timeout` header. Unlike in native gRPC, zero means no timeout, and the number
/// may be negative or have more than eight digits.
pub(super) fn timeout(headers: &HeaderMap) -> Result<Option<CallTimeout>> {
    let value = headers.get("grpc-timeout").map(HeaderValue::as_bytes);
    let text = String::from_utf8_lossy(value.unwrap_or_default());
    let Some(unit) = text.bytes().last() else {
        return Ok(None);
    };
    let invalid = || Status::invalid_argument(format!("invalid grpc-timeout: {text}"));
    let unit_nanos = match unit {
        b'H' => 3_600_000_000_000,
        b'M' => 60_000_000_000,
        b'S' => 1_000_000_000,
        b'm' => 1_000_000,
        b'u' => 1_000,
        b'n' => 1,
        _ => return Err(invalid()),
    };
    let number: i64 = text[..text.len() - 1].parse().map_err(|_| invalid())?;
    let nanos = number.saturating_mul(unit_nanos).max(0).cast_unsigned();
    Ok((number != 0).then_some(CallTimeout(Duration::from_nanos(nanos))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(fields: &[(&str, &str)]) -> HeaderMap {
        let field = |(name, value): &(&str, &str)| (name.parse().unwrap(), value.parse().unwrap());
        fields.iter().map(field).collect()
    }

    #[test]
    fn only_the_token_and_prefixed_headers_become_metadata() {
        let given = headers(&[
            ("Authorization", "Bearer a.1"),
            ("Grpc-Metadata-hasleader", "true"),
            ("Grpc-Metadata-Token", "b.2"),
            ("Grpc-Metadata-Content-Type", "text/plain"),
            ("Grpc-Metadata-x-bin", "AAA"),
            ("Accept", "*/*"),
            ("Content-Type", "application/json"),
        ]);
        let expected = [
            ("content-type", "application/grpc"),
            ("authorization", "Bearer a.1"),
            ("hasleader", "true"),
            ("token", "b.2"),
            ("x-bin", "AAA"),
        ];
        assert_eq!(from_headers(&given).unwrap(), headers(&expected));
        let refused = from_headers(&headers(&[("Grpc-Metadata-X-Bin", "!")]));
        assert!(refused.is_err());
    }

    #[test]
    fn timeouts_follow_the_rules_of_the_gateway() {
        let of = |text| timeout(&headers(&[("Grpc-Timeout", text)]));
        let millis = |text| of(text).unwrap().map(|timeout| timeout.0.as_millis());
        assert_eq!(["5S", "250m", "-1S"].map(millis), [5000, 250, 0].map(Some));
        assert_eq!(["0S", ""].map(millis), [None, None]);
        assert!(millis("99999999H") > millis("999999H"));
        for bad in ["5", "S", "5s", "1.5S", "x"] {
            let expected = format!("invalid grpc-timeout: {bad}");
            assert_eq!(of(bad).unwrap_err().message(), expected);
        }
    }
}
