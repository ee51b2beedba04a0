//! The authorities of a CA file, for verifying both clients and servers.
//!
//! `openssl req -x509` makes a certificate that is its own authority, and two parties may
//! simply trust each other's. rustls rejects a CA certificate as a leaf. Like etcd (Go's
//! crypto/x509), we accept it if it is in the CA file, is currently valid and allows the
//! purpose. There is no chain to verify; the handshake proves that the other side has the key.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{Error, RootCertStore};
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::time::Validity;

use super::purpose::Purpose;
use super::rejection::explain;
use super::{TlsError, certificates};

#[derive(Debug)]
pub(super) struct Authorities {
    pub(super) certificates: Vec<CertificateDer<'static>>,
    pub(super) roots: Arc<RootCertStore>,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl Authorities {
    pub(super) fn read(path: &Path, provider: &CryptoProvider) -> Result<Authorities, TlsError> {
        let certificates = certificates(path)?;
        let mut roots = RootCertStore::empty();
        for certificate in &certificates {
            if let Err(source) = roots.add(certificate.clone()) {
                let path = path.to_owned();
                return Err(TlsError::Authority { path, source });
            }
        }
        Ok(Authorities {
            certificates,
            roots: Arc::new(roots),
            algorithms: provider.signature_verification_algorithms,
        })
    }

    /// Accepts a chain that rustls has refused with `error` if Go would accept it. Otherwise
    /// explains the error. Does not check host names.
    pub(super) fn reconsider(
        &self,
        error: Error,
        purpose: Purpose,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        if self.certificates.iter().any(|own| own == end_entity)
// rustls's parser rejects unknown critical extensions.
&& ParsedCertificate::try_from(end_entity).is_ok()
&& let Ok(parsed) = Certificate::from_der(end_entity)
&& purpose.is_allowed_by(&parsed) && is_valid_at(&parsed.tbs_certificate.validity, now)
        {
            return Ok(());
        }
        let (roots, algorithms) = (&self.roots, &self.algorithms);
        purpose
            .verify_again(error, end_entity, intermediates, roots, algorithms, now)
            .map_err(|error| explain(error, end_entity, intermediates))
    }
}

pub(super) fn is_valid_at(validity: &Validity, now: UnixTime) -> bool {
    let now = Duration::from_secs(now.as_secs());
    (validity.not_before.to_unix_duration()..=validity.not_after.to_unix_duration()).contains(&now)
}
