//! Certificates that stand in the file of authorities themselves.
//!
//! `openssl req -x509` makes a certificate that is its own authority, and two
//! members, or a server and its clients, may simply trust each other's. The
//! library refuses an authority's certificate as the certificate of a client or
//! server. As in etcd (Go's crypto/x509), such a certificate is accepted here if
//! it stands in the file of authorities, within its period and for its purpose.
//! There is no chain to verify then; the handshake proves that the other side has
//! the key.

use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::time::Validity;

use super::purpose::Purpose;

/// Whether one of `authorities` is the certificate itself, and it is good now.
pub(super) fn is_anchor(
    certificate: &CertificateDer<'_>,
    authorities: &[CertificateDer<'_>],
    purpose: Purpose,
    now: UnixTime,
) -> bool {
    if !authorities.iter().any(|authority| authority == certificate) {
        return false;
    }
    // The library reads it: nothing critical is in it that would be passed by.
    if ParsedCertificate::try_from(certificate).is_err() {
        return false;
    }
    let Ok(parsed) = Certificate::from_der(certificate) else {
        return false;
    };
    purpose.is_of(&parsed) && is_valid_at(&parsed.tbs_certificate.validity, now)
}

pub(super) fn is_valid_at(validity: &Validity, now: UnixTime) -> bool {
    let now = Duration::from_secs(now.as_secs());
    (validity.not_before.to_unix_duration()..=validity.not_after.to_unix_duration()).contains(&now)
}
