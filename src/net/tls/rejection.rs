//! Error messages that tell the operator why a certificate was rejected.
//!
//! webpki often reports only the name of an error. [`find_cause`] inspects the certificates and
//! describes the problem.

use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, Error, OtherError};
use thiserror::Error;
use x509_cert::der::Decode;
use x509_cert::der::asn1::UintRef;
use x509_cert::ext::pkix::BasicConstraints;
use x509_cert::name::Name;
use x509_cert::spki::{AlgorithmIdentifierOwned, SubjectPublicKeyInfoOwned};
use x509_cert::{Certificate, Version};

/// Shorter RSA keys are insecure (NIST SP 800-131A has disallowed them since 2014), and aws-lc
/// cannot use them with TLS 1.3.
const MIN_RSA_BITS: usize = 2048;

/// Subjects and names are untrusted input, so messages truncate them.
const MAX_NAME_CHARS: usize = 200;

#[derive(Debug, Clone, Error)]
#[error("{0}")]
pub struct Rejection(pub(super) String);

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Error {
        CertificateError::Other(OtherError(Arc::new(rejection))).into()
    }
}

impl Rejection {
    /// Builds the message "the certificate of {subject} {problem}".
    pub(super) fn of(certificate: &Certificate, problem: &str) -> Rejection {
        let signed = &certificate.tbs_certificate;
        Rejection::naming(&signed.subject, signed.serial_number.as_bytes(), problem)
    }

    pub(super) fn naming(subject: &Name, serial_number: &[u8], problem: &str) -> Rejection {
        let subject = match &*subject.to_string() {
            "" => format!("serial number {}", cut(&serial(serial_number))),
            subject => format!("{:?}", cut(subject)),
        };
        Rejection(format!("the certificate of {subject} {problem}"))
    }

    pub(super) fn from_io(error: &std::io::Error) -> Option<Rejection> {
        match error.get_ref()?.downcast_ref()? {
            Error::InvalidCertificate(CertificateError::Other(own)) => {
                own.0.downcast_ref().cloned()
            }
            _ => None,
        }
    }
}

pub(super) fn cut(name: &str) -> String {
    name.chars().take(MAX_NAME_CHARS).collect()
}

/// Formats a serial number like `openssl x509 -serial`.
pub(super) fn serial(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02X}")).collect()
}

/// Looks for the reason why webpki has rejected a chain.
pub(super) fn find_cause(
    end_entity: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
) -> Option<Rejection> {
    let mut chain = std::iter::once(end_entity).chain(intermediates).enumerate();
    chain.find_map(|(position, der)| {
        let certificate = Certificate::from_der(der).ok()?;
        let problem = role_problem(&certificate, position == 0)
            .map(String::from)
            .or_else(|| key_problem(&certificate.tbs_certificate.subject_public_key_info))
            .or_else(|| signature_problem(&certificate.signature_algorithm))?;
        Some(Rejection::of(&certificate, &problem))
    })
}

/// Rejects an unusable key early, with a clear message.
pub(super) fn check_key(end_entity: &CertificateDer<'_>) -> Result<(), Rejection> {
    let Ok(certificate) = Certificate::from_der(end_entity) else {
        // rustls reports the parse error.
        return Ok(());
    };
    match key_problem(&certificate.tbs_certificate.subject_public_key_info) {
        Some(problem) => Err(Rejection::of(&certificate, &problem)),
        None => Ok(()),
    }
}

fn role_problem(certificate: &Certificate, is_leaf: bool) -> Option<&'static str> {
    let constraints = certificate.tbs_certificate.get::<BasicConstraints>().ok()?;
    let is_authority = constraints.is_some_and(|(_, constraints)| constraints.ca);
    Some(match (is_leaf, is_authority) {
        (true, true) => {
            "is a CA certificate (CA:TRUE); it can be used as a leaf certificate only if it is in \
             the trusted CA file"
        }
        (false, _) if certificate.tbs_certificate.version != Version::V3 => {
            "is of X.509 version 1, so it cannot be an intermediate CA; reissue it as version 3 \
             with CA:TRUE"
        }
        (false, false) => "has signed another certificate, but is not a CA certificate (CA:TRUE)",
        _ => return None,
    })
}

pub(super) fn key_problem(key: &SubjectPublicKeyInfoOwned) -> Option<String> {
    const RSA: &str = "1.2.840.113549.1.1.1";
    if key.algorithm.oid.to_string() != RSA {
        return None;
    }
    // The key is a sequence of modulus and exponent (RFC 8017, section A.1.1).
    let numbers = Vec::<UintRef<'_>>::from_der(key.subject_public_key.raw_bytes()).ok()?;
    let modulus = numbers.first()?.as_bytes();
    let bits = 8 * modulus.len() - modulus.first()?.leading_zeros() as usize;
    let rule = format!("at least {MIN_RSA_BITS} are needed");
    (bits < MIN_RSA_BITS)
        .then(|| format!("has an RSA key of {bits} bits, which is not secure; {rule}"))
}

fn signature_problem(algorithm: &AlgorithmIdentifierOwned) -> Option<String> {
    let hash = match &*algorithm.oid.to_string() {
        "1.2.840.113549.1.1.2" => "MD2",
        "1.2.840.113549.1.1.4" => "MD5",
        "1.2.840.113549.1.1.5" | "1.2.840.10045.4.1" | "1.3.14.3.2.29" => "SHA-1",
        _ => return None,
    };
    Some(format!(
        "is signed with {hash}, which is not secure; sign it with SHA-256"
    ))
}
