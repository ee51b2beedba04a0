//! TLS connections that present a certificate from `tests/data/tls`.

use std::io;
use std::sync::Arc;

use http::Uri;
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tower::{Service, service_fn};

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/tls");

/// The path of a certificate, which also holds its key.
pub(crate) fn file(name: &str) -> String {
    format!("{DIRECTORY}/{name}.pem")
}

/// Connects to `address` and ignores the requested URI. `name` selects the client certificate.
pub(crate) fn connector(
    address: String,
    name: &str,
) -> impl Service<
    Uri,
    Response = TokioIo<TlsStream<TcpStream>>,
    Error = io::Error,
    Future = impl Future<Output = io::Result<TokioIo<TlsStream<TcpStream>>>> + Send,
> + Send
+ 'static {
    let connector = TlsConnector::from(Arc::new(client(name)));
    service_fn(move |_| {
        let (connector, address) = (connector.clone(), address.clone());
        async move {
            let stream = TcpStream::connect(address).await?;
            let host = ServerName::from(std::net::Ipv4Addr::LOCALHOST);
            connector.connect(host, stream).await.map(TokioIo::new)
        }
    })
}

fn client(name: &str) -> ClientConfig {
    let certificate = |name| CertificateDer::from_pem_file(file(name)).expect("a certificate");
    let mut roots = RootCertStore::empty();
    roots
        .add(certificate("users-ca"))
        .expect("an authority that signs");
    let key = PrivateKeyDer::from_pem_file(file(name)).expect("a key beside its certificate");
    let mut config = ClientConfig::builder()
        .with_root_certificates(roots)
        .with_client_auth_cert(vec![certificate(name)], key)
        .expect("a certificate and its own key");
    config.alpn_protocols = vec![b"h2".to_vec()];
    config
}
