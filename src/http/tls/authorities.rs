//! The authorities of a CA file, for verifying both clients and servers.
//!
//! `openssl req -x509` makes a self-signed CA certificate, and two parties may simply trust each
//! other's certificates. rustls rejects a CA certificate as a leaf. Like etcd (Go's crypto/x509),
//! we accept such a leaf if it is in the CA file, is currently valid and allows the purpose (client
//! or server authentication). There is no chain to verify; the handshake proves that the other side
//! has the key.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::CertificateError::{Expired, InvalidPurposeContext, NotValidYet};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{Error, RootCertStore};
use webpki::EndEntityCert;
use x509_cert::Certificate;
use x509_cert::der::Decode;

use super::purpose::Purpose;
use super::rejection::{Rejection, explain};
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

    /// Takes a chain that rustls rejected with `error`, and accepts it if Go would. Otherwise
    /// returns a clearer error. Does not check host names.
    pub(super) fn reconsider(
        &self,
        error: Error,
        purpose: Purpose,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let explain = |error| explain(error, end_entity, intermediates);
        // webpki's parser rejects unknown critical extensions.
        let Ok(leaf) = EndEntityCert::try_from(end_entity) else {
            return Err(explain(error));
        };
        let parsed = Certificate::from_der(end_entity);
        if let Ok(parsed) = &parsed
            && self.certificates.contains(end_entity)
            && purpose.is_allowed_by(parsed)
            && check_validity(parsed, now).is_ok()
        {
            return Ok(());
        }
        let Error::InvalidCertificate(InvalidPurposeContext { .. }) = error else {
            return Err(explain(error));
        };
        // Verify the chain again, this time accepting `anyExtendedKeyUsage`.
        let (all, roots) = (self.algorithms.all, &self.roots.roots);
        let verified = leaf.verify_for_usage(all, roots, intermediates, now, purpose, None, None);
        match (verified, parsed) {
            (Ok(_), _) => Ok(()),
            (Err(webpki::Error::RequiredEkuNotFoundContext(_)), _) | (_, Err(_)) => Err(error),
            (Err(fault), Ok(parsed)) => {
                let problem = format!("has no valid chain to a trusted authority: {fault}");
                Err(explain(Rejection::of(&parsed, &problem).into()))
            }
        }
    }
}

pub(super) fn check_validity(certificate: &Certificate, now: UnixTime) -> Result<(), Error> {
    let validity = &certificate.tbs_certificate.validity;
    match Duration::from_secs(now.as_secs()) {
        now if now < validity.not_before.to_unix_duration() => Err(NotValidYet.into()),
        now if now > validity.not_after.to_unix_duration() => Err(Expired.into()),
        _ => Ok(()),
    }
}
