//! TLS for the ports and for outgoing connections ([`dialing`]).
//!
//! Every handshake reads the files again, so replacing a file replaces the certificate, the
//! authorities or the revocation list (LIM-9; etcd's `client/pkg/transport/listener.go`). That
//! costs little compared with the handshake. Sessions are not resumed, because a resumed
//! session would outlive a revocation.
//!
//! An invalid file prevents startup. If a file becomes invalid while the member runs, handshakes
//! fail until the file is repaired.
//!
//! | file | owns |
//! |---|---|
//! | `client_auth` | verification of client certificates |
//! | `dialing` | verification of server certificates |
//! | `authorities` | the CA file, and chains to its certificates |
//! | `pem` | the blocks of PEM files, and which of them are certificates and keys |
//! | `system_roots` | the system's CAs |
//! | `terms` | whom a certificate names, what it may be used for, and whether it may sign others |
//! | `encoding` | ASN.1 strings and lists |
//! | `purpose` | extended key usage |
//! | `version1` | X.509 versions that rustls cannot parse |
//! | `revocation` | revocation lists |
//! | `expiry` | the gauge and the warning before a member's own certificates expire |
//! | `names` | common names, alternative names, and the hosts that they match |
//! | `name_syntax` | which domains, URIs and name constraints are well-formed |
//! | `policies` | certificate policies that a CA requires |
//! | `origin` | the comparison of a certificate with the remote address |
//! | `rejection` | error messages for rejected certificates |
//! | `self_made` | self-signed certificates |
//! | `suites` | versions and cipher suites |

mod authorities;
mod client_auth;
mod dialing;
mod encoding;
mod expiry;
mod name_syntax;
mod names;
mod origin;
mod pem;
mod policies;
mod purpose;
mod rejection;
mod revocation;
mod self_made;
mod suites;
mod system_roots;
mod terms;
mod version1;

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::server::NoServerSessionStorage;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{AlertDescription, ServerConfig, SignatureScheme};
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use x509_cert::Certificate;
use x509_cert::der::{Decode, Encode};

pub(crate) use authorities::signers::lacks_signer;
pub(crate) use client_auth::ClientAuth;
pub(crate) use dialing::is_server_name;
pub(crate) use dialing::{ClientTls, KeyPair, Trust};
pub(crate) use expiry::CertificateFile;
use rejection::Rejection;
pub(crate) use self_made::{SelfMade, SelfMadeError};
pub(crate) use suites::is_cipher_suite;
use suites::{provider, versions};
pub(crate) use system_roots::SystemRoots;
use terms::Terms;

use crate::limits::tasks;

/// Post-quantum signatures (FIPS 204), which TLS 1.2 does not have.
const ML_DSA: [SignatureScheme; 3] = [
    SignatureScheme::ML_DSA_44,
    SignatureScheme::ML_DSA_65,
    SignatureScheme::ML_DSA_87,
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerTls {
    /// The server's certificate chain in PEM, leaf first.
    pub cert_file: PathBuf,
    pub key_file: PathBuf,
    /// Set if clients must present a certificate.
    pub client_auth: Option<ClientAuth>,
    /// Whether a client's certificate must match its remote address. Certificates without
    /// alternative names always match.
    pub checks_origin: bool,
    pub min_version: Version,
    /// Must be at least `min_version`.
    pub max_version: Version,
    /// The IANA names of the TLS 1.2 suites to offer. Empty means all.
    pub cipher_suites: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    Tls12,
    Tls13,
}

#[derive(Debug, Error)]
pub enum TlsError {
    #[error("cannot read {}: {source}", path.display())]
    File {
        path: PathBuf,
        source: rustls::pki_types::pem::Error,
    },
    #[error(
        "no certificate in {}; it needs a complete PEM block with an X.509 certificate, without \
         OpenSSL's trust settings",
        .0.display()
    )]
    NoCertificate(PathBuf),
    #[error("invalid CA certificate in {}: {source}", path.display())]
    Authority {
        path: PathBuf,
        source: rustls::Error,
    },
    #[error("no valid certificate revocation list (CRL) in {}: {problem}", path.display())]
    RevocationList { path: PathBuf, problem: String },
    #[error("cannot use the key in {}: {problem}", path.display())]
    Key { path: PathBuf, problem: String },
    #[error(
        "the private key in {} does not match the certificate in {}",
        key_file.display(),
        cert_file.display()
    )]
    OtherKey {
        cert_file: PathBuf,
        key_file: PathBuf,
    },
    #[error(
        "none of the cipher suites in --cipher-suites is supported; list at least one ECDHE suite \
         with GCM or ChaCha20"
    )]
    NoCipherSuite,
    #[error(transparent)]
    Refused(Rejection),
    #[error(transparent)]
    Config(#[from] rustls::Error),
    #[error(transparent)]
    Io(io::Error),
}

impl TlsError {
    /// Whether the server does not speak the protocol that was offered (ALPN).
    pub(crate) fn is_protocol_refused(&self) -> bool {
        self.alert() == Some(AlertDescription::NoApplicationProtocol)
    }

    /// The alert with which the other side has ended the handshake.
    fn alert(&self) -> Option<AlertDescription> {
        let TlsError::Io(error) = self else {
            return None;
        };
        match error.get_ref()?.downcast_ref()? {
            rustls::Error::AlertReceived(alert) => Some(*alert),
            _ => None,
        }
    }

    /// Whether the other side closed or reset the connection without a TLS alert.
    pub(crate) fn is_disconnect(&self) -> bool {
        use io::ErrorKind::{ConnectionReset, UnexpectedEof};
        matches!(self, TlsError::Io(error) if matches!(error.kind(), UnexpectedEof | ConnectionReset))
    }
}

impl From<io::Error> for TlsError {
    fn from(error: io::Error) -> TlsError {
        match Rejection::from_io(&error) {
            Some(rejection) => TlsError::Refused(rejection),
            None => TlsError::Io(error),
        }
    }
}

impl ServerTls {
    /// Reads the TLS files, so that an invalid file is detected at startup.
    pub fn check(&self) -> Result<(), TlsError> {
        self.server_config().map(drop)
    }

    /// Performs the server's handshake. `remote` is `None` on a Unix socket.
    pub(super) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        self: Arc<ServerTls>,
        stream: S,
        remote: Option<IpAddr>,
    ) -> Result<TlsStream<S>, TlsError> {
        let checked = remote.filter(|_| self.checks_origin);
        let read = tasks::spawn_blocking(move || self.server_config());
        let config = read.await.map_err(io::Error::other)??;
        let stream = TlsAcceptor::from(Arc::new(config)).accept(stream).await?;
        let shown = stream.get_ref().1.peer_certificates();
        if let (Some(remote), Some([end_entity, ..])) = (checked, shown) {
            origin::check(end_entity, remote).await?;
        }
        Ok(stream)
    }

    /// The user named by the client's certificate; see [`super::ClientInfo::common_name`].
    pub(super) fn common_name<S>(&self, stream: &TlsStream<S>) -> Option<Box<str>> {
        self.client_auth.as_ref().filter(|auth| auth.names_users)?;
        let end_entity = stream.get_ref().1.peer_certificates()?.first()?;
        let terms = Terms::read(end_entity).expect("the handshake has verified it");
        Some(terms.common_name.into())
    }

    fn server_config(&self) -> Result<ServerConfig, TlsError> {
        let versions = versions(self.min_version, self.max_version);
        let provider = Arc::new(provider(&self.cipher_suites, versions)?);
        let own = certified_key(&self.cert_file, &self.key_file, &provider, self.max_version)?;
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(versions)?;
        let builder = match &self.client_auth {
            Some(auth) => builder.with_client_cert_verifier(auth.verifier(&provider)?),
            None => builder.with_no_client_auth(),
        };
        let mut config = builder.with_cert_resolver(Arc::new(own));
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(config)
    }
}

/// Loads our certificate chain and key. Checking the X.509 version is left to the other side.
fn certified_key(
    cert_file: &Path,
    key_file: &Path,
    provider: &CryptoProvider,
    max_version: Version,
) -> Result<SingleCertAndKey, TlsError> {
    let der = pem::private_key(key_file)?;
    let chain = pem::chain(cert_file)?;
    let unusable = |problem: String| TlsError::Key {
        path: key_file.to_owned(),
        problem,
    };
    // If the certificate cannot be parsed, the checks that need its public key are skipped.
    let certificate = Certificate::from_der(&chain[0]).ok();
    let own_key = certificate.map(|own| own.tbs_certificate.subject_public_key_info);
    let key = provider.key_provider.load_private_key(der);
    let key = key.map_err(|error| {
        let problem = own_key.as_ref().and_then(rejection::key_problem);
        unusable(match problem {
            Some(problem) => format!("its certificate {problem}"),
            None => error.to_string(),
        })
    })?;
    if max_version < Version::Tls13 && key.choose_scheme(&ML_DSA).is_some() {
        let problem = "ML-DSA keys need TLS 1.3; raise --tls-max-version or use another key";
        return Err(unusable(problem.to_owned()));
    }
    let wanted = own_key.and_then(|key| key.to_der().ok());
    if let (Some(wanted), Some(public)) = (wanted, key.public_key())
        && *public != *wanted
    {
        return Err(TlsError::OtherKey {
            cert_file: cert_file.to_owned(),
            key_file: key_file.to_owned(),
        });
    }
    Ok(CertifiedKey::new(chain, key).into())
}

#[cfg(test)]
mod tests;
