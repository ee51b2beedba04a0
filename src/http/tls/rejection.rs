//! Error messages that tell the operator why a certificate was rejected.
//!
//! rustls often reports only the name of an error. [`explain`] inspects the certificates and
//! describes the problem. If it finds none, rustls's error is kept.

use std::net::IpAddr;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, Error, OtherError};
use thiserror::Error;
use x509_cert::der::asn1::UintRef;
use x509_cert::der::{Decode, Reader, SliceReader};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, SubjectAltName};
use x509_cert::spki::{AlgorithmIdentifierOwned, SubjectPublicKeyInfoOwned};
use x509_cert::{Certificate, Version};

/// Shorter RSA keys are insecure (NIST SP 800-131A has disallowed them since 2014), and aws-lc
/// cannot use them with TLS 1.3.
const MIN_RSA_BITS: usize = 2048;

/// Subjects and names are untrusted input, so messages truncate them.
const MAX_NAME_CHARS: usize = 200;

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Rejection {
    #[error("the certificate of {subject} is revoked, serial number {serial}")]
    Revoked { subject: String, serial: String },
    #[error("the certificate of {subject} has none of the allowed names")]
    NotAllowed { subject: String },
    /// In Go's words, which etcd logs.
    #[error("x509: certificate is valid for {}, not {remote}", names.join(", "))]
    Address { names: Vec<String>, remote: String },
    /// As etcd logs it.
    #[error(
        "tls: {remote:?} does not match any of DNSNames [{}]{failure}",
        quoted(names)
    )]
    Name {
        names: Vec<String>,
        remote: String,
        /// The error of a failed look-up in parentheses, or empty.
        failure: String,
    },
    #[error("the certificate of {subject} {problem}")]
    Unusable { subject: String, problem: String },
}

fn quoted(names: &[String]) -> String {
    let names: Vec<String> = names.iter().map(|name| format!("{name:?}")).collect();
    names.join(" ")
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Error {
        CertificateError::Other(OtherError(Arc::new(rejection))).into()
    }
}

impl Rejection {
    pub(super) fn unusable(certificate: &Certificate, problem: String) -> Rejection {
        let subject = subject(certificate);
        Rejection::Unusable { subject, problem }
    }

    /// Extracts the rejection from the error of a handshake.
    pub(super) fn from_io(error: &std::io::Error) -> Option<Rejection> {
        let error = error.get_ref()?.downcast_ref::<Error>()?;
        match error {
            Error::InvalidCertificate(CertificateError::Other(OtherError(inner))) => {
                inner.downcast_ref::<Rejection>().cloned()
            }
            _ => None,
        }
    }
}

/// Names a certificate in a message.
pub(super) fn subject(certificate: &Certificate) -> String {
    let signed = &certificate.tbs_certificate;
    let subject = signed.subject.to_string();
    match subject.is_empty() {
        false => format!("{:?}", cut(&subject)),
        true => format!("serial number {}", serial(signed.serial_number.as_bytes())),
    }
}

pub(super) fn cut(name: &str) -> String {
    name.chars().take(MAX_NAME_CHARS).collect()
}

/// As `openssl x509 -serial` writes it.
pub(super) fn serial(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02X}")).collect()
}

/// Returns a clearer error for a chain that rustls has rejected with `error`.
pub(super) fn explain(
    error: Error,
    end_entity: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
) -> Error {
    let is_unclear = match &error {
        Error::InvalidCertificate(error) => !matches!(
            error,
            CertificateError::Expired
                | CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYet
                | CertificateError::NotValidYetContext { .. }
                | CertificateError::NotValidForName
                | CertificateError::NotValidForNameContext { .. }
                | CertificateError::InvalidPurpose
                | CertificateError::InvalidPurposeContext { .. }
        ),
        _ => false,
    };
    if !is_unclear {
        return error;
    }
    let chain = std::iter::once(end_entity).chain(intermediates).enumerate();
    for (position, der) in chain {
        let Ok(certificate) = Certificate::from_der(der) else {
            continue;
        };
        let problem = match position {
            0 => leaf_problem(&certificate).or_else(|| problem(&certificate)),
            _ => issuer_problem(&certificate).or_else(|| problem(&certificate)),
        };
        if let Some(problem) = problem {
            return Rejection::unusable(&certificate, problem).into();
        }
    }
    error
}

/// Rejects an unusable key early, with a clear message.
pub(super) fn check_key(end_entity: &CertificateDer<'_>) -> Result<(), Rejection> {
    let Ok(certificate) = Certificate::from_der(end_entity) else {
        // rustls reports the parse error.
        return Ok(());
    };
    match key_problem(&certificate.tbs_certificate.subject_public_key_info) {
        Some(problem) => Err(Rejection::unusable(&certificate, problem)),
        None => Ok(()),
    }
}

/// Whether a certificate has CA:TRUE.
pub(super) fn is_authority(certificate: &Certificate) -> bool {
    let constraints = certificate.tbs_certificate.get::<BasicConstraints>();
    matches!(constraints, Ok(Some((_, constraints))) if constraints.ca)
}

fn leaf_problem(certificate: &Certificate) -> Option<String> {
    is_authority(certificate).then(|| {
        "is that of a certificate authority (CA:TRUE), which can be nobody's own unless it \
         is trusted itself"
            .to_owned()
    })
}

fn issuer_problem(certificate: &Certificate) -> Option<String> {
    if certificate.tbs_certificate.version != Version::V3 {
        let text = "is of X.509 version 1 and stands between another and its authority; only \
                    one that an authority that is trusted has signed itself may be";
        return Some(text.to_owned());
    }
    (!is_authority(certificate)).then(|| {
        "has signed another without being that of a certificate authority (CA:TRUE)".to_owned()
    })
}

fn problem(certificate: &Certificate) -> Option<String> {
    key_problem(&certificate.tbs_certificate.subject_public_key_info)
        .or_else(|| signature_problem(&certificate.signature_algorithm))
}

/// Describes a known weakness of the key.
pub(super) fn key_problem(key: &SubjectPublicKeyInfoOwned) -> Option<String> {
    const RSA: &str = "1.2.840.113549.1.1.1";
    if key.algorithm.oid.to_string() != RSA {
        return None;
    }
    let bits = modulus_bits(key.subject_public_key.raw_bytes())?;
    (bits < MIN_RSA_BITS).then(|| {
        format!(
            "has an RSA key of {bits} bits, which is not secure; at least {MIN_RSA_BITS} are needed"
        )
    })
}

/// The size of an RSA key (RFC 8017, section A.1.1).
fn modulus_bits(key: &[u8]) -> Option<usize> {
    let mut reader = SliceReader::new(key).ok()?;
    let bits = reader.sequence(|reader| {
        let modulus = UintRef::decode(reader)?;
        UintRef::decode(reader)?; // exponent
        let bytes = modulus.as_bytes();
        let unused = bytes
            .first()
            .map_or(0, |byte| byte.leading_zeros() as usize);
        Ok(8 * bytes.len() - unused)
    });
    bits.ok()
}

fn signature_problem(algorithm: &AlgorithmIdentifierOwned) -> Option<String> {
    /// Broken algorithms, by object identifier.
    const BROKEN: [(&str, &str); 5] = [
        ("1.2.840.113549.1.1.2", "MD2"),
        ("1.2.840.113549.1.1.4", "MD5"),
        ("1.2.840.113549.1.1.5", "SHA-1"),
        ("1.2.840.10045.4.1", "SHA-1"),
        ("1.3.14.3.2.29", "SHA-1"),
    ];
    let oid = algorithm.oid.to_string();
    let (_, hash) = BROKEN.iter().find(|(broken, _)| *broken == oid)?;
    Some(format!(
        "is signed over {hash}, which can be forged; sign it with SHA-256"
    ))
}

/// The IP addresses and host names in a certificate.
pub(super) fn alternative_names(certificate: &Certificate) -> (Vec<IpAddr>, Vec<String>) {
    let mut addresses = Vec::new();
    let mut hosts = Vec::new();
    let names = certificate.tbs_certificate.get::<SubjectAltName>();
    let names = names.ok().flatten().map(|(_, SubjectAltName(names))| names);
    for name in names.into_iter().flatten() {
        match name {
            GeneralName::DnsName(host) => hosts.push(host.to_string()),
            GeneralName::IpAddress(bytes) => {
                let bytes = bytes.as_bytes();
                let four = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
                let sixteen = || <[u8; 16]>::try_from(bytes).map(IpAddr::from);
                addresses.extend(four.or_else(|_| sixteen()));
            }
            _ => {}
        }
    }
    (addresses, hosts)
}
