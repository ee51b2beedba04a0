//! Whom a certificate names, what it may be used for, when, and whether it may sign others.
//!
//! The rules are those of Go's crypto/x509 (`isValid`, `CheckSignatureFrom`). The fields are read
//! one by one, because x509-cert refuses some certificates that Go accepts: those with a date
//! before 1970 or with a time zone, a long serial number, a path length above 255, or a very short
//! or long object identifier.

use std::collections::HashSet;
use std::time::Duration;

use rustls::pki_types::UnixTime;
use x509_cert::der::asn1::{AnyRef, BitStringRef, ObjectIdentifier, OctetStringRef};
use x509_cert::der::{self, DateTime, Decode, Tag, TagNumber, Tagged};
use x509_cert::name::Name;

use super::encoding::{Malformed, malformed};
use super::name_syntax::check_constraints;
use super::names::{AlternativeNames, common_name};
use super::policies::Policies;
use super::purpose::Purpose;
use super::rejection::Rejection;

/// The encoded ids of the extensions that Go reads. All but the last begin with 2.5.29.
const SUBJECT_KEY_ID: &[u8] = &[85, 29, 14];
const KEY_USAGE: &[u8] = &[85, 29, 15];
const ALTERNATIVE_NAMES: &[u8] = &[85, 29, 17];
const BASIC_CONSTRAINTS: &[u8] = &[85, 29, 19];
const NAME_CONSTRAINTS: &[u8] = &[85, 29, 30];
const CRL_POINTS: &[u8] = &[85, 29, 31];
const POLICIES: &[u8] = &[85, 29, 32];
const POLICY_MAPPINGS: &[u8] = &[85, 29, 33];
const AUTHORITY_KEY_ID: &[u8] = &[85, 29, 35];
const POLICY_CONSTRAINTS: &[u8] = &[85, 29, 36];
const EXTENDED_KEY_USAGE: &[u8] = &[85, 29, 37];
const INHIBIT_ANY_POLICY: &[u8] = &[85, 29, 54];
const AUTHORITY_ACCESS: &[u8] = &[43, 6, 1, 5, 5, 7, 1, 1];

/// The position of `keyCertSign` in the key usage (RFC 5280, section 4.2.1.3).
const CERT_SIGN_BIT: usize = 5;

pub(super) struct Terms {
    /// Used only in messages. Empty if it cannot be read.
    subject: Name,
    /// `None` if x509-cert cannot read it.
    pub(super) issuer: Option<Name>,
    pub(super) serial: Vec<u8>,
    /// Empty if there is none.
    pub(super) common_name: String,
    pub(super) names: AlternativeNames,
    not_before: DateTime,
    not_after: DateTime,
    /// Versions 1 and 2 have no CA flag, and count as authorities.
    pub(super) is_authority: bool,
    max_intermediates: Option<u64>,
    /// Whether the key usage includes `keyCertSign`, or is not restricted.
    has_cert_sign: bool,
    /// Empty if the extended key usage is not restricted. Each is an encoded object identifier.
    usages: Vec<Vec<u8>>,
    pub(super) has_name_constraints: bool,
    pub(super) policies: Policies,
    unknown_critical: Option<Vec<u8>>,
}

impl Terms {
    pub(super) fn read(der: &[u8]) -> Result<Terms, Rejection> {
        Terms::decode(der).map_err(|Malformed(problem)| {
            Rejection(format!("a certificate is malformed: {problem}"))
        })
    }

    /// Checks a server's certificate against the host that was dialled.
    pub(super) fn check_host(&self, host: &str) -> Result<(), Rejection> {
        if self.names.include(host) {
            return Ok(());
        }
        let own = self.names.shown();
        let problem = format!("is not valid for name {host:?}; its alternative names are {own:?}");
        Err(self.rejection(&problem))
    }

    /// Requires one of `hosts` and one of `common_names`. An empty list allows any name.
    pub(super) fn check_allowed(
        &self,
        hosts: &[String],
        common_names: &[String],
    ) -> Result<(), Rejection> {
        let has_host = hosts.is_empty() || hosts.iter().any(|host| self.names.include(host));
        let has_name = common_names.is_empty() || common_names.contains(&self.common_name);
        match has_host && has_name {
            true => Ok(()),
            false => Err(self.rejection("has no allowed common name (CN) or host name")),
        }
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
    fn decode(der: &[u8]) -> Result<Terms, Malformed> {
        let [signed, _algorithm, _signature] = <[AnyRef<'_>; 3]>::from_der(der)?;
        let fields: Vec<AnyRef<'_>> = signed.decode_as()?;
        let tagged = |number| {
            let tag = TagNumber::context_specific(number, true);
            fields.iter().find(|field| field.tag() == tag)
        };
        let version = tagged(TagNumber::N0).map(|field| u8::from_der(field.value()));
        let [serial, _, issuer, validity, subject, ..] = &fields[usize::from(version.is_some())..]
        else {
            return Err(Tag::Sequence.length_error().into());
        };
        if matches!(serial.value(), [] | [0x80..=0xff, ..] | [0, 0..=0x7f, ..]) {
            return malformed("its serial number is empty, negative or padded");
        }
        common_name(*issuer)?;

        let [not_before, not_after]: [AnyRef<'_>; 2] = validity.decode_as()?;
        let mut terms = Terms {
            subject: subject.decode_as().unwrap_or_default(),
            issuer: issuer.decode_as().ok(),
            serial: serial.value().to_vec(),
            common_name: common_name(*subject)?,
            names: AlternativeNames::default(),
            not_before: date(not_before)?,
            not_after: date(not_after)?,
            // Version 3 is encoded as 2.
            is_authority: version.transpose()?.is_none_or(|version| version < 2),
            max_intermediates: None,
            has_cert_sign: true,
            usages: Vec::new(),
            has_name_constraints: false,
            policies: Policies::default(),
            unknown_critical: None,
        };

        let extensions = tagged(TagNumber::N3).map(|field| Vec::from_der(field.value()));
        let extensions: Vec<Vec<AnyRef<'_>>> = extensions.transpose()?.unwrap_or_default();
        let mut seen = HashSet::new();
        for extension in extensions {
            let (id, is_critical, value) = match extension[..] {
                [id, value] => (id, false, value),
                [id, is_critical, value] => (id, is_critical.decode_as()?, value),
                _ => return Err(Tag::Sequence.length_error().into()),
            };
            if !seen.insert(id.value()) {
                return malformed("it has an extension twice");
            }
            let may_be_critical = terms.add_extension(id.value(), value.value())?;
            if is_critical && !may_be_critical {
                terms.unknown_critical = Some(id.value().to_vec());
            }
        }
        Ok(terms)
    }

    /// Returns whether the extension may be critical.
    fn add_extension(&mut self, id: &[u8], value: &[u8]) -> Result<bool, Malformed> {
        let list = || Vec::<AnyRef<'_>>::from_der(value);
        match id {
            BASIC_CONSTRAINTS => {
                // Both fields are optional.
                for field in list()? {
                    match field.tag() {
                        Tag::Boolean => self.is_authority = field.decode_as()?,
                        _ => self.max_intermediates = Some(field.decode_as()?),
                    }
                }
            }
            KEY_USAGE => self.has_cert_sign = allows_cert_sign(BitStringRef::from_der(value)?)?,
            EXTENDED_KEY_USAGE => {
                self.usages = list()?.iter().map(|id| id.value().to_vec()).collect();
            }
            ALTERNATIVE_NAMES => {
                self.names = AlternativeNames::decode(value)?;
                return Ok(!self.names.is_empty());
            }
            NAME_CONSTRAINTS => {
                self.has_name_constraints = true;
                return check_constraints(value);
            }
            POLICIES => self.policies.read_own(value)?,
            POLICY_MAPPINGS => self.policies.read_mappings(value)?,
            POLICY_CONSTRAINTS => self.policies.read_constraints(value)?,
            INHIBIT_ANY_POLICY => self.policies.read_inhibit_any(value)?,
            // The remaining ones only have to be well-formed.
            CRL_POINTS => drop(list()?),
            AUTHORITY_KEY_ID | AUTHORITY_ACCESS => {
                list()?;
                return Ok(false);
            }
            SUBJECT_KEY_ID => {
                OctetStringRef::from_der(value)?;
                return Ok(false);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}

/// When a certificate expires, even one that Go refuses.
pub(super) fn not_after(der: &[u8]) -> der::Result<DateTime> {
    let [signed, _algorithm, _signature] = <[AnyRef<'_>; 3]>::from_der(der)?;
    let fields: Vec<AnyRef<'_>> = signed.decode_as()?;
    let mut untagged = fields.iter().filter(|field| field.tag().is_universal());
    // The serial number, the algorithm and the issuer come first.
    let validity = untagged.nth(3).ok_or(Tag::Sequence.length_error())?;
    let [_, not_after]: [AnyRef<'_>; 2] = validity.decode_as()?;
    date(not_after)
}

fn allows_cert_sign(usage: BitStringRef<'_>) -> Result<bool, Malformed> {
    let last = usage.raw_bytes().last();
    if last.is_some_and(|byte| byte.trailing_zeros() < usage.unused_bits().into()) {
        return malformed("its key usage has bits in its padding");
    }

    let bits = Vec::from_iter(usage.bits());
    Ok(bits.get(CERT_SIGN_BIT) == Some(&true) || !bits.contains(&true))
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
