//! Tells whether a CA file is meant to verify a chain, by names and key ids alone.
//!
//! A member's CA file may hold only its peers' certificates or CAs. A failed verification does not
//! show that: its error depends on whether the chain is self-signed, and on equal names. The answer
//! serves `check move`, and never decides whether a certificate is trusted.

use std::path::Path;

use x509_cert::Certificate;
use x509_cert::der::Decode as _;
use x509_cert::ext::pkix::{AuthorityKeyIdentifier, SubjectKeyIdentifier};

use crate::net::tls::{SystemRoots, TlsError, pem};

/// Whether `ca_file` certainly has neither a certificate of the chain in `cert_file` nor an issuer of
/// one. An empty path stands for the system's CAs.
pub(crate) fn lacks_signer(ca_file: &Path, cert_file: &Path) -> Result<bool, TlsError> {
    let authorities = match ca_file.as_os_str().is_empty() {
        true => SystemRoots::current().read(),
        false => pem::authorities(ca_file)?,
    };

    for link in pem::chain(cert_file)? {
        let Ok(link) = Certificate::from_der(&link) else {
            return Ok(false);
        };
        for authority in &authorities {
            let Ok(authority) = Certificate::from_der(authority) else {
                return Ok(false);
            };
            if authority == link || may_have_signed(&authority, &link) {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

fn may_have_signed(authority: &Certificate, certificate: &Certificate) -> bool {
    let authority = &authority.tbs_certificate;
    let certificate = &certificate.tbs_certificate;
    if authority.subject != certificate.issuer {
        return false;
    }

    // Members that ran the same script have equal names, so their keys tell them apart.
    if let Ok(Some((_, own))) = authority.get::<SubjectKeyIdentifier>()
        && let Ok(Some((_, named))) = certificate.get::<AuthorityKeyIdentifier>()
        && let Some(named_id) = named.key_identifier
    {
        return own.0 == named_id;
    }
    let is_self_issued = certificate.subject == certificate.issuer;
    !is_self_issued || authority.subject_public_key_info == certificate.subject_public_key_info
}
