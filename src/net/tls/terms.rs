//! What a certificate may be used for, when, and whether it may sign others.
//!
//! The rules are those of Go's crypto/x509 (`isValid`, `CheckSignatureFrom`). The fields are read
//! one by one, because x509-cert refuses some certificates that Go accepts: those with a date
//! before 1970 or with a time zone, a long serial number, a path length above 255, or a very short
//! or long object identifier.

use std::time::Duration;

use rustls::pki_types::UnixTime;
use rustls::{CertificateError, Error};
use x509_cert::der::asn1::{AnyRef, BitStringRef, ObjectIdentifier};
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::{self, DateTime, Decode, Tag, TagNumber, Tagged};
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, KeyUsage, NameConstraints};
use x509_cert::name::Name;

use super::purpose::Purpose;
use super::rejection::Rejection;

/// The extensions 2.5.29.x that Go knows. Any other extension must not be critical.
const KNOWN_EXTENSIONS: [u8; 12] = [14, 15, 17, 19, 30, 31, 32, 33, 35, 36, 37, 54];

/// The position of `keyCertSign` in the key usage (RFC 5280, section 4.2.1.3).
const CERT_SIGN_BIT: usize = 5;

pub(super) struct Terms {
    /// Used only in messages. Empty if it cannot be read.
    subject: Name,
    serial: Vec<u8>,
    not_before: DateTime,
    not_after: DateTime,
    /// Versions 1 and 2 have no CA flag, and count as authorities.
    is_authority: bool,
    max_intermediates: Option<u64>,
    /// Whether the key usage includes `keyCertSign`, or is not restricted.
    has_cert_sign: bool,
    /// Empty if the extended key usage is not restricted. Each is an encoded object identifier.
    usages: Vec<Vec<u8>>,
    pub(super) has_name_constraints: bool,
    unknown_critical: Option<Vec<u8>>,
}

impl Terms {
    pub(super) fn read(der: &[u8]) -> Result<Terms, Error> {
        Terms::decode(der).map_err(|_| CertificateError::BadEncoding.into())
    }

    /// Checks a certificate that the other side presents as its own.
    pub(super) fn check_use(&self, purpose: Purpose, now: UnixTime) -> Result<(), Rejection> {
        self.use_problem(purpose, now).map_or(Ok(()), |problem| {
            Err(self.rejection(&format!("is not valid for {purpose}: {problem}")))
        })
    }

    /// Checks an issuer that has `below` intermediates between itself and the leaf.
    pub(super) fn check_signing(
        &self,
        purpose: Purpose,
        now: UnixTime,
        below: usize,
    ) -> Result<(), Rejection> {
        let problem = if !self.is_authority {
            Some("it is not a CA certificate (CA:TRUE)".to_owned())
        } else if !self.has_cert_sign {
            Some("its key usage lacks keyCertSign".to_owned())
        } else if let Some(max) = self.max_intermediates.filter(|max| *max < below as u64) {
            Some(format!(
                "its path length allows {max} intermediates, and the chain has {below}"
            ))
        } else {
            self.use_problem(purpose, now)
        };
        problem.map_or(Ok(()), |problem| {
            Err(self.rejection(&format!("may not sign for {purpose}: {problem}")))
        })
    }

    pub(super) fn rejection(&self, problem: &str) -> Rejection {
        Rejection::naming(&self.subject, &self.serial, problem)
    }

    fn use_problem(&self, purpose: Purpose, now: UnixTime) -> Option<String> {
        if now.as_secs() < self.not_before.unix_duration().as_secs() {
            Some(format!("it is not valid before {}", self.not_before))
        } else if now.as_secs() > self.not_after.unix_duration().as_secs() {
            Some(format!("it expired at {}", self.not_after))
        } else if !purpose.is_allowed_by(&self.usages) {
            let usage = purpose.usage_name();
            Some(format!("its extended key usage lacks {usage}"))
        } else {
            let id = self.unknown_critical.as_ref()?;
            let id = ObjectIdentifier::from_bytes(id)
                .map_or_else(|_| format!("{id:02x?}"), |id| id.to_string());
            Some(format!("it has the unknown critical extension {id}"))
        }
    }

    /// RFC 5280, section 4.1.
    fn decode(der: &[u8]) -> der::Result<Terms> {
        let [signed, _algorithm, _signature] = <[AnyRef<'_>; 3]>::from_der(der)?;
        let fields: Vec<AnyRef<'_>> = signed.decode_as()?;
        let tagged = |number| {
            let tag = TagNumber::context_specific(number, true);
            fields.iter().find(|field| field.tag() == tag)
        };
        let version = tagged(TagNumber::N0).map(|field| u8::from_der(field.value()));
        let [serial, _, _, validity, subject, ..] = &fields[usize::from(version.is_some())..]
        else {
            return Err(Tag::Sequence.length_error());
        };
        let [not_before, not_after]: [AnyRef<'_>; 2] = validity.decode_as()?;
        let mut terms = Terms {
            subject: subject.decode_as().unwrap_or_default(),
            serial: serial.value().to_vec(),
            not_before: date(not_before)?,
            not_after: date(not_after)?,
            // Version 3 is encoded as 2.
            is_authority: version.transpose()?.is_none_or(|version| version < 2),
            max_intermediates: None,
            has_cert_sign: true,
            usages: Vec::new(),
            has_name_constraints: false,
            unknown_critical: None,
        };
        let extensions = tagged(TagNumber::N3).map(|field| Vec::from_der(field.value()));
        let extensions: Vec<Vec<AnyRef<'_>>> = extensions.transpose()?.unwrap_or_default();
        for extension in extensions {
            let (id, is_critical, value) = match extension[..] {
                [id, value] => (id, false, value),
                [id, is_critical, value] => (id, is_critical.decode_as()?, value),
                _ => return Err(Tag::Sequence.length_error()),
            };
            terms.add_extension(id.value(), is_critical, value.value())?;
        }
        Ok(terms)
    }

    fn add_extension(&mut self, id: &[u8], is_critical: bool, value: &[u8]) -> der::Result<()> {
        // 2.5 is encoded as 85.
        let is_known = matches!(id, [85, 29, last] if KNOWN_EXTENSIONS.contains(last));
        if id == BasicConstraints::OID.as_bytes() {
            // Both fields are optional.
            for field in Vec::<AnyRef<'_>>::from_der(value)? {
                match field.tag() {
                    Tag::Boolean => self.is_authority = field.decode_as()?,
                    _ => self.max_intermediates = Some(field.decode_as()?),
                }
            }
        } else if id == KeyUsage::OID.as_bytes() {
            let bits = Vec::from_iter(BitStringRef::from_der(value)?.bits());
            self.has_cert_sign = bits.get(CERT_SIGN_BIT) == Some(&true) || !bits.contains(&true);
        } else if id == ExtendedKeyUsage::OID.as_bytes() {
            let usages = Vec::<AnyRef<'_>>::from_der(value)?;
            self.usages = Vec::from_iter(usages.iter().map(|id| id.value().to_vec()));
        } else if id == NameConstraints::OID.as_bytes() {
            self.has_name_constraints = true;
        } else if is_critical && !is_known {
            self.unknown_critical = Some(id.to_vec());
        }
        Ok(())
    }
}

fn date(field: AnyRef<'_>) -> der::Result<DateTime> {
    let text = String::from_utf8_lossy(field.value());
    let century = match (field.tag(), text.as_bytes()) {
        (Tag::UtcTime, [b'5'..=b'9', ..]) => "19",
        (Tag::UtcTime, _) => "20",
        _ => "",
    };
    parse_date(&format!("{century}{text}")).ok_or_else(|| field.tag().value_error())
}

/// Parses `YYYYMMDDhhmm[ss]`, followed by `Z` or an offset such as `+0100`. A date before 1970
/// counts as the start of 1970.
fn parse_date(text: &str) -> Option<DateTime> {
    let pair = |text: &str, at: usize| text.get(at..at + 2)?.parse::<u8>().ok();
    let (time, zone) = text.split_at(text.find(['Z', '+', '-'])?);
    let year = time.get(..4)?.parse().ok()?;
    if year < 1970 {
        return DateTime::from_unix_duration(Duration::ZERO).ok();
    }
    let [month, day, hour, minute, second] = [4, 6, 8, 10, 12].map(|at| pair(time, at));
    let local = DateTime::new(year, month?, day?, hour?, minute?, second.unwrap_or(0)).ok()?;
    if zone == "Z" {
        return Some(local);
    }
    let minutes = u64::from(pair(zone, 1)?) * 60 + u64::from(pair(zone, 3)?);
    let offset = Duration::from_secs(minutes * 60);
    let utc = match zone.starts_with('+') {
        true => local.unix_duration().saturating_sub(offset),
        false => local.unix_duration() + offset,
    };
    Some(DateTime::from_unix_duration(utc).unwrap_or(DateTime::INFINITY))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_may_lack_seconds_or_have_a_time_zone() {
        let read = |tag, text: &str| {
            let date = date(AnyRef::new(tag, text.as_bytes()).unwrap());
            date.map(|date| date.to_string())
        };
        for (tag, text, expected) in [
            (Tag::UtcTime, "490203040506Z", "2049-02-03T04:05:06Z"),
            (Tag::UtcTime, "9902030405Z", "1999-02-03T04:05:00Z"),
            (Tag::UtcTime, "300101000000+0130", "2029-12-31T22:30:00Z"),
            (Tag::UtcTime, "3001010000-0200", "2030-01-01T02:00:00Z"),
            (Tag::UtcTime, "700101000000+0100", "1970-01-01T00:00:00Z"),
            (
                Tag::GeneralizedTime,
                "99991231235959-0100",
                "9999-12-31T23:59:59Z",
            ),
        ] {
            assert_eq!(read(tag, text).unwrap(), expected);
        }
        for text in [
            "",
            "Z",
            "300101Z",
            "300101000000",
            "301301000000Z",
            "3001010000+1",
            "3éZ",
        ] {
            read(Tag::UtcTime, text).expect_err(text);
        }
    }
}
