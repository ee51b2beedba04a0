//! TLS of connections that this member opens to others.
//!
//! As for the ports, all files are read again for each handshake. The other
//! side is checked against the given authorities and the host of the URL that
//! was dialed; lists of names narrow that further, as etcd's
//! `--peer-cert-allowed-cn` and `--peer-cert-allowed-hostname` do on both
//! sides (etcd client/pkg/transport/listener.go, `baseConfig`). Only members
//! with self-made certificates (`--peer-auto-tls`) accept any certificate.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::ProtocolVersion::{TLSv1_2, TLSv1_3};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::anchored::is_anchor;
use super::names::AllowedNames;
use super::purpose::Purpose;
use super::refusal::{check_key, explain};
use super::{
    TlsError, Version, authorities, certificates, certified_key, provider, version1, versions,
};

/// How this member dials a port that speaks TLS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientTls {
    /// Shown to the other side if it asks.
    pub key_pair: Option<KeyPair>,
    pub trust: Trust,
    /// Names of which that certificate must have one besides the host that is
    /// dialed; empty: any.
    pub allowed_hostnames: Vec<String>,
    pub allowed_common_names: Vec<String>,
    pub min_version: Version,
    /// Not below `min_version`.
    pub max_version: Version,
    /// Suites of TLS 1.2 to offer, by IANA's names; empty: all.
    pub cipher_suites: Vec<String>,
}

/// Which certificates of the other side are good.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Trust {
    /// What the authorities in this file have signed for the host that is
    /// dialed.
    Authorities(PathBuf),
    /// All of them: this protects against eavesdropping, not against an active
    /// attacker.
    Anybody,
}

/// Files in PEM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyPair {
    /// The chain, its own certificate first.
    pub cert_file: PathBuf,
    pub key_file: PathBuf,
}

impl ClientTls {
    /// Any name, TLS 1.2 and 1.3, all suites.
    pub fn new(key_pair: Option<KeyPair>, trust: Trust) -> ClientTls {
        ClientTls {
            key_pair,
            trust,
            allowed_hostnames: Vec::new(),
            allowed_common_names: Vec::new(),
            min_version: Version::Tls12,
            max_version: Version::Tls13,
            cipher_suites: Vec::new(),
        }
    }

    /// Reads the files once, so that a start fails on a bad one.
    pub fn check(&self) -> Result<(), TlsError> {
        self.client_config().map(drop)
    }

    /// Takes a connection to `host` through its handshake.
    pub(in crate::http) async fn connect<S>(
        self: Arc<ClientTls>,
        host: &str,
        stream: S,
    ) -> Result<TlsStream<S>, TlsError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let read = tokio::task::spawn_blocking(move || self.client_config());
        let config = read.await.map_err(io::Error::other)??;
        let connector = TlsConnector::from(Arc::new(config));
        Ok(connector.connect(name, stream).await?)
    }

    fn client_config(&self) -> Result<ClientConfig, TlsError> {
        let versions = versions(self.min_version, self.max_version);
        let provider = Arc::new(provider(&self.cipher_suites, versions)?);
        let verifier: Arc<dyn ServerCertVerifier> = match &self.trust {
            Trust::Authorities(path) => Arc::new(self.named_servers(path, &provider)?),
            Trust::Anybody => Arc::new(AnyServer {
                algorithms: provider.signature_verification_algorithms,
            }),
        };
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(versions)?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let mut config = match &self.key_pair {
            Some(pair) => {
                let own =
                    certified_key(&pair.cert_file, &pair.key_file, &provider, self.max_version)?;
                builder.with_client_cert_resolver(Arc::new(own))
            }
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        // A resumed session would keep alive what a file has taken back.
        config.resumption = rustls::client::Resumption::disabled();
        Ok(config)
    }

    fn named_servers(
        &self,
        ca_file: &Path,
        provider: &Arc<CryptoProvider>,
    ) -> Result<NamedServers, TlsError> {
        let trusted = certificates(ca_file)?;
        let roots = Arc::new(authorities(ca_file, &trusted)?);
        let inner =
            WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(provider));
        Ok(NamedServers {
            inner: inner.build()?,
            roots,
            algorithms: provider.signature_verification_algorithms,
            authorities: trusted,
            allowed: AllowedNames::new(&self.allowed_hostnames, &self.allowed_common_names),
        })
    }
}

/// Trusts servers whose certificate is good, and has one of some names.
#[derive(Debug)]
struct NamedServers {
    inner: Arc<WebPkiServerVerifier>,
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
    authorities: Vec<CertificateDer<'static>>,
    allowed: AllowedNames,
}

impl ServerCertVerifier for NamedServers {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        check_key(end_entity)?;
        let verified = self.inner.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        );
        if let Err(error) = verified {
            if !is_anchor(end_entity, &self.authorities, Purpose::Server, now) {
                let (roots, algorithms) = (&self.roots, &self.algorithms);
                Purpose::Server
                    .verify_again(error, end_entity, intermediates, roots, algorithms, now)
                    .map_err(|error| explain(error, end_entity, intermediates))?;
            }
            verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?;
        }
        self.allowed.check(end_entity)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

/// Accepts any certificate whose key the other side has.
#[derive(Debug)]
struct AnyServer {
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        version1::verify_handshake(TLSv1_2, message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        version1::verify_handshake(TLSv1_3, message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
