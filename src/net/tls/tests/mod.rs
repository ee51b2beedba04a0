//! Handshake tests. Certificates are generated, except for obsolete kinds in `tests/data/tls`.

mod clients;
mod dialing;
mod issuers;
mod labels;
mod mutual;
mod revocations;
mod signers;

use std::net::SocketAddr;
use std::time::Duration;

use axum::Router;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SignatureAlgorithm,
};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::{TlsConnector, client::TlsStream as ClientStream};

use super::super::listener::{Listener, SocketOptions};
use super::*;
use crate::net::tests::{GET, TIME_LIMIT, bind, http1, spawn};

struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    dir: TempDir,
}

impl Authority {
    fn new() -> Authority {
        Authority::named("ca", &rcgen::PKCS_ECDSA_P256_SHA256)
    }

    fn named(name: &str, algorithm: &'static SignatureAlgorithm) -> Authority {
        let key = KeyPair::generate_for(algorithm).unwrap();
        let issuer = CertifiedIssuer::self_signed(ca_params(name), key).unwrap();
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("ca.pem"), issuer.pem()).unwrap();
        let authority = Authority { issuer, dir };
        authority.renew_server();
        authority
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn issue(&self, params: CertificateParams) -> (rcgen::Certificate, KeyPair) {
        let key = KeyPair::generate_for(self.issuer.key().algorithm()).unwrap();
        (params.signed_by(&key, &self.issuer).unwrap(), key)
    }

    fn renew_server(&self) -> CertificateDer<'static> {
        let (certificate, key) = self.issue(params("server", &["localhost"]));
        self.write("server.pem", certificate.pem());
        self.write("server.key", key.serialize_pem());
        certificate.into()
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        std::fs::write(self.file(name), content).unwrap();
    }

    /// Settings for a server that requires client certificates.
    fn settings(&self) -> ServerTls {
        ServerTls {
            cert_file: self.file("server.pem"),
            key_file: self.file("server.key"),
            client_auth: Some(ClientAuth {
                ca_file: self.file("ca.pem"),
                crl_file: None,
                allowed_hostnames: Vec::new(),
                allowed_common_names: Vec::new(),
                names_users: true,
            }),
            checks_origin: false,
            min_version: Version::Tls12,
            max_version: Version::Tls13,
            cipher_suites: Vec::new(),
        }
    }

    fn settings_with(&self, change: impl FnOnce(&mut ClientAuth)) -> ServerTls {
        let mut settings = self.settings();
        change(settings.client_auth.as_mut().unwrap());
        settings
    }

    fn without_client_auth(&self) -> ServerTls {
        ServerTls {
            client_auth: None,
            ..self.settings()
        }
    }

    fn certified(&self, host: &str, serial: u64) -> CertifiedKey {
        let mut params = params("client", &[host]);
        params.serial_number = Some(serial.into());
        let (certificate, key) = self.issue(params);
        own(vec![certificate.into()], &key)
    }

    fn client(&self, own: Option<&CertifiedKey>) -> TlsConnector {
        let mut roots = RootCertStore::empty();
        roots.add(self.issuer.der().clone()).unwrap();
        let builder = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let config = match own.cloned() {
            None => builder.with_no_client_auth(),
            Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
        };
        TlsConnector::from(Arc::new(config))
    }

    /// Runs a handshake with a client that appears to be at 192.0.2.1. Returns the server's result.
    async fn admit(&self, settings: &ServerTls, own: &CertifiedKey) -> Result<(), String> {
        let (near, far) = tokio::io::duplex(1 << 20);
        let name = ServerName::try_from("localhost").unwrap();
        let serving = Arc::new(settings.clone()).accept(far, Some([192, 0, 2, 1].into()));
        let (served, _dialed) = tokio::join!(serving, self.client(Some(own)).connect(name, near));
        served.map(drop).map_err(|error| error.to_string())
    }
}

pub(super) fn params(name: &str, hosts: &[&str]) -> CertificateParams {
    let hosts: Vec<String> = hosts.iter().map(ToString::to_string).collect();
    let mut params = CertificateParams::new(hosts).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

fn ca_params(name: &str) -> CertificateParams {
    let mut params = params(name, &[]);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

fn data(name: &str) -> PathBuf {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/tls")).join(name)
}

pub(super) fn certificate_of(name: &str) -> CertificateDer<'static> {
    CertificateDer::from_pem_file(data(&format!("{name}.pem"))).unwrap()
}

fn stored(name: &str) -> CertifiedKey {
    let key = std::fs::read_to_string(data(&format!("{name}.key"))).unwrap();
    let key = KeyPair::from_pem(&key).unwrap();
    own(vec![certificate_of(name)], &key)
}

#[track_caller]
fn assert_fails(outcome: Result<(), impl ToString>, reason: &str) {
    let error = outcome.expect_err(reason).to_string();
    assert!(error.contains(reason), "{error}");
}

fn own(chain: Vec<CertificateDer<'static>>, key: &KeyPair) -> CertifiedKey {
    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    CertifiedKey::new(chain, aws_lc_rs::sign::any_supported_type(&key).unwrap())
}

/// Serves on a free port until the end of the test.
fn serve(settings: ServerTls) -> SocketAddr {
    let router = Router::new().fallback(|| async { "served" });
    spawn(bind("https://127.0.0.1:0"), router, Some(settings)).0
}

async fn ask(client: &TlsConnector, address: SocketAddr) -> io::Result<CertificateDer<'static>> {
    let stream = connect(client, address).await?;
    let shown = stream.get_ref().1.peer_certificates().unwrap()[0].clone();
    let response = timeout(TIME_LIMIT, http1(stream, "/", "")).await??;
    assert!(response.ends_with("served"), "{response}");
    Ok(shown)
}

async fn connect(client: &TlsConnector, to: SocketAddr) -> io::Result<ClientStream<TcpStream>> {
    let name = ServerName::try_from("localhost").unwrap();
    client.connect(name, TcpStream::connect(to).await?).await
}

#[tokio::test]
async fn certificates_are_read_again_for_each_handshake() {
    let authority = Authority::new();
    let first = authority.renew_server();
    let address = serve(authority.without_client_auth());
    let client = authority.client(None);
    assert_eq!(ask(&client, address).await.unwrap(), first);

    let second = authority.renew_server();
    assert_ne!(first, second);
    assert_eq!(ask(&client, address).await.unwrap(), second);

    authority.write("server.pem", "no certificate");
    assert!(ask(&client, address).await.is_err());
    let third = authority.renew_server();
    assert_eq!(ask(&client, address).await.unwrap(), third);
}

#[tokio::test]
async fn clients_must_show_a_certificate_of_the_authority() {
    let ca = Authority::new();
    let [anybody, admin] = ["anybody", "admin.example"].map(|host| ca.certified(host, 1));
    let address = serve(ca.settings());
    assert!(ask(&ca.client(None), address).await.is_err());
    assert!(ask(&ca.client(Some(&anybody)), address).await.is_ok());
    let named = ca.settings_with(|auth| auth.allowed_hostnames.push("admin.example".into()));
    assert_fails(ca.admit(&named, &anybody).await, "no allowed common name");
    ca.admit(&named, &admin).await.unwrap();
}

#[tokio::test]
async fn plaintext_on_a_tls_port_gets_nothing() {
    let authority = Authority::new();
    let address = serve(authority.without_client_auth());
    let stream = TcpStream::connect(address).await.unwrap();
    let answer = http1(stream, "/", "").await;
    assert!(!answer.unwrap_or_default().contains("HTTP/1.1 200"));
    assert!(ask(&authority.client(None), address).await.is_ok());
}

#[tokio::test]
async fn a_tcp_probe_does_not_count_as_a_failed_handshake() {
    let authority = Authority::new();
    for (sent, is_probe) in [("", true), ("GET / HTTP/1.1\r\n\r\n", false)] {
        let stream = tokio::io::join(sent.as_bytes(), tokio::io::sink());
        let server = Arc::new(authority.without_client_auth());
        let accepted = server.accept(stream, None).await;
        assert_eq!(accepted.unwrap_err().is_disconnect(), is_probe, "{sent:?}");
    }
}

#[tokio::test]
async fn one_port_serves_with_and_without_tls() {
    let authority = Authority::new();
    let urls = ["http://127.0.0.1:0", "https://127.0.0.1:0"].map(|url| url.parse().unwrap());
    let mut listeners = Listener::bind_all(&urls, &SocketOptions::default()).unwrap();
    assert_eq!(listeners.len(), 1);
    let router = Router::new().fallback(|| async { "served" });
    let tls = Some(authority.without_client_auth());
    let (address, _) = spawn(listeners.remove(0), router, tls);
    // A silent client does not block others.
    let _silent = TcpStream::connect(address).await.unwrap();
    let stream = TcpStream::connect(address).await.unwrap();
    let answer = http1(stream, "/", "").await.unwrap();
    assert!(answer.ends_with("served"), "{answer}");
    ask(&authority.client(None), address).await.unwrap();
}

#[test]
fn bad_files_fail_the_start() {
    let authority = Authority::new();
    let settings = authority.settings();
    settings.check().unwrap();
    std::fs::write(authority.file("ca.pem"), "").unwrap();
    assert_fails(settings.check(), "no certificate in ");
    let other = KeyPair::generate().unwrap().serialize_pem();
    std::fs::write(&settings.key_file, other).unwrap();
    let mismatch = "server.key does not match the certificate";
    assert_fails(settings.check(), mismatch);
    std::fs::remove_file(&settings.key_file).unwrap();
    assert_fails(settings.check(), "server.key: ");
}

#[test]
fn cipher_suites_have_the_names_of_go() {
    for name in [
        "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305",
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
        "TLS_AES_128_GCM_SHA256",
        "TLS_RSA_WITH_AES_256_CBC_SHA",
    ] {
        assert!(is_cipher_suite(name), "{name}");
    }
    assert!(!is_cipher_suite("TLS_FANCY"));

    let authority = Authority::new();
    let mut settings = authority.without_client_auth();
    settings.cipher_suites = vec!["TLS_RSA_WITH_AES_256_CBC_SHA".to_owned()];
    settings.check().expect("the TLS 1.3 suites remain");
    settings.max_version = Version::Tls12;
    assert!(matches!(settings.check(), Err(TlsError::NoCipherSuite)));
    settings
        .cipher_suites
        .push("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256".to_owned());
    settings.check().unwrap();
}

/// When the socket is full, rustls buffers the end of a response. The server must flush it,
/// since no later write does.
#[tokio::test]
async fn a_slow_reader_gets_the_end_of_an_answer() {
    const BODY_BYTES: usize = 8 << 20;
    let authority = Authority::new();
    let router = Router::new().fallback(|| async { vec![b'x'; BODY_BYTES] });
    let tls = Some(authority.without_client_auth());
    let (address, _) = spawn(bind("https://127.0.0.1:0"), router, tls);
    let client = authority.client(None);
    for _ in 0..3 {
        let mut stream = connect(&client, address).await.unwrap();
        stream.write_all(GET.as_bytes()).await.unwrap();
        // Let the server fill its socket.
        tokio::time::sleep(Duration::from_millis(200)).await;
        let mut answer = vec![0; BODY_BYTES];
        let reading = stream.read_exact(&mut answer);
        timeout(TIME_LIMIT, reading).await.unwrap().unwrap();
    }
}
