//! What a certificate may be used for, when, and whether it may sign others.
//!
//! The rules are those of Go's crypto/x509 (`isValid`, `CheckSignatureFrom`). The fields are read
//! one by one, because x509-cert refuses some certificates that Go accepts: those with a date
//! before 1970, a long serial number or a path length above 255.

use rustls::pki_types::UnixTime;
use rustls::{CertificateError, Error};
use x509_cert::der::asn1::{AnyRef, BitStringRef, ObjectIdentifier};
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::{self, DateTime, Decode, Encode, Tag, TagNumber, Tagged};
use x509_cert::ext::Extensions;
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, KeyUsage, NameConstraints};
use x509_cert::name::Name;
use x509_cert::time::Time;

use super::purpose::Purpose;
use super::rejection::Rejection;

/// The extensions 2.5.29.x that Go knows. Any other extension must not be critical.
const KNOWN_EXTENSIONS: [u32; 12] = [14, 15, 17, 19, 30, 31, 32, 33, 35, 36, 37, 54];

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
    /// Empty if the extended key usage is not restricted.
    usages: Vec<ObjectIdentifier>,
    pub(super) has_name_constraints: bool,
    unknown_critical: Option<ObjectIdentifier>,
}

impl Terms {
    pub(super) fn read(der: &[u8]) -> Result<Terms, Error> {
        Terms::decode(der).map_err(|_| CertificateError::BadEncoding.into())
    }

    /// Checks a certificate that the other side presents as its own.
    pub(super) fn check_use(&self, purpose: Purpose, now: UnixTime) -> Result<(), Rejection> {
        self.use_problem(purpose, now).map_or(Ok(()), |problem| {
            Err(self.rejection(&format!("is not for {purpose}: {problem}")))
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
            Some("it is not that of a certificate authority (CA:TRUE)".to_owned())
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
            let id = self.unknown_critical?;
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
        let extensions = tagged(TagNumber::N3).map(|field| Extensions::from_der(field.value()));
        for extension in extensions.transpose()?.unwrap_or_default() {
            let value = extension.extn_value.as_bytes();
            terms.add_extension(extension.extn_id, extension.critical, value)?;
        }
        Ok(terms)
    }

    fn add_extension(
        &mut self,
        id: ObjectIdentifier,
        is_critical: bool,
        value: &[u8],
    ) -> der::Result<()> {
        let is_known = matches!(Vec::from_iter(id.arcs())[..],
            [2, 5, 29, last] if KNOWN_EXTENSIONS.contains(&last));
        if id == BasicConstraints::OID {
            // Both fields are optional.
            for field in Vec::<AnyRef<'_>>::from_der(value)? {
                match field.tag() {
                    Tag::Boolean => self.is_authority = field.decode_as()?,
                    _ => self.max_intermediates = Some(field.decode_as()?),
                }
            }
        } else if id == KeyUsage::OID {
            let bits = Vec::from_iter(BitStringRef::from_der(value)?.bits());
            self.has_cert_sign = bits.get(CERT_SIGN_BIT) == Some(&true) || !bits.contains(&true);
        } else if id == ExtendedKeyUsage::OID {
            self.usages = ExtendedKeyUsage::from_der(value)?.0;
        } else if id == NameConstraints::OID {
            self.has_name_constraints = true;
        } else if is_critical && !is_known {
            self.unknown_critical = Some(id);
        }
        Ok(())
    }
}

/// Reads a date before 1970 as the start of 1970.
fn date(field: AnyRef<'_>) -> der::Result<DateTime> {
    let digits = field.value();
    let is_before_1970 = match field.tag() {
        Tag::UtcTime => matches!(digits, [b'5' | b'6', ..]),
        _ => digits < b"1970".as_slice(),
    };
    match is_before_1970 {
        true => DateTime::new(1970, 1, 1, 0, 0, 0),
        false => Ok(Time::from_der(&field.to_der()?)?.to_date_time()),
    }
}
