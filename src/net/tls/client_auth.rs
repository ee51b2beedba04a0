//! Verifies client certificates.
//!
//! A certificate must be signed by an authority, currently valid, meant for clients and not
//! revoked. If names are configured, it must have one of them.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::ProtocolVersion::{TLSv1_2, TLSv1_3};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::authorities::Authorities;
use super::purpose::Purpose;
use super::revocation::RevocationLists;
use super::{TlsError, version1};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientAuth {
    pub ca_file: PathBuf,
    pub crl_file: Option<PathBuf>,
    /// Unless this is empty, a certificate must have one of these host names.
    pub allowed_hostnames: Vec<String>,
    /// Unless this is empty, a certificate must have one of these common names.
    pub allowed_common_names: Vec<String>,
    /// Whether a certificate's common name is the name of a user (AUT-27).
    pub names_users: bool,
}

impl ClientAuth {
    pub(super) fn verifier(
        &self,
        provider: &CryptoProvider,
    ) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
        let ca = Authorities::read(&self.ca_file, provider)?;
        let crl_file = self.crl_file.as_deref();
        Ok(Arc::new(ClientVerifier {
            subjects: ca.roots.subjects(),
            ca,
            revoked: crl_file.map(RevocationLists::read).transpose()?,
            settings: self.clone(),
        }))
    }
}

#[derive(Debug)]
struct ClientVerifier {
    /// Sent to the client, which uses them to choose a certificate.
    subjects: Vec<DistinguishedName>,
    ca: Authorities,
    revoked: Option<RevocationLists>,
    settings: ClientAuth,
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let terms = self
            .ca
            .verify(Purpose::Client, end_entity, intermediates, now)?;
        if let Some(revoked) = &self.revoked {
            let mut chain = std::iter::once(end_entity).chain(intermediates);
            chain.try_for_each(|der| revoked.check(der))?;
        }
        let hosts = &self.settings.allowed_hostnames;
        terms.check_allowed(hosts, &self.settings.allowed_common_names)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        version1::verify_handshake(TLSv1_2, message, der, signature, &self.ca.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        version1::verify_handshake(TLSv1_3, message, der, signature, &self.ca.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.ca.algorithms.supported_schemes()
    }
}
