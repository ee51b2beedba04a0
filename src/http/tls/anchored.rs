//! Accepts certificates that are in the CA file themselves.
//!
//! `openssl req -x509` makes a certificate that is its own authority, and two parties may
//! simply trust each other's. rustls rejects a CA certificate as a leaf. Like etcd (Go's
//! crypto/x509), we accept it if it is in the CA file, is currently valid and allows the
//! purpose. There is no chain to verify; the handshake proves that the other side has the key.

use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::time::Validity;

use super::purpose::Purpose;

/// Whether the certificate is one of `authorities` and is valid for `purpose` at `now`.
pub(super) fn is_anchor(
    certificate: &CertificateDer<'_>,
    authorities: &[CertificateDer<'_>],
    purpose: Purpose,
    now: UnixTime,
) -> bool {
    if !authorities.iter().any(|authority| authority == certificate) {
        return false;
    }
    // rustls's parser rejects unknown critical extensions.
    if ParsedCertificate::try_from(certificate).is_err() {
        return false;
    }
    let Ok(parsed) = Certificate::from_der(certificate) else {
        return false;
    };
    purpose.is_allowed_by(&parsed) && is_valid_at(&parsed.tbs_certificate.validity, now)
}

pub(super) fn is_valid_at(validity: &Validity, now: UnixTime) -> bool {
    let now = Duration::from_secs(now.as_secs());
    (validity.not_before.to_unix_duration()..=validity.not_after.to_unix_duration()).contains(&now)
}
