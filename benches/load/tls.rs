//! A second client port with TLS, for `--tls`.

use std::sync::Arc;

use rustls::{ClientConfig, RootCertStore};
use tempfile::TempDir;
use tokio_rustls::TlsConnector;

use crate::support::ports::{Port, free_port};
use crate::support::process::Server;

pub struct TlsPort {
    pub port: Port,
    pub connector: TlsConnector,
    _files: TempDir,
}

impl TlsPort {
    /// Restarts the server with a new certificate and the additional port.
    pub async fn add_to(server: &mut Server) -> TlsPort {
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])
            .expect("a certificate can be made");
        let files = tempfile::tempdir().expect("a temporary directory");
        let port = free_port();
        let urls = format!(
            "--listen-client-urls={},https://127.0.0.1:{port}",
            server.url()
        );
        let arguments = &mut server.settings_mut().arguments;
        arguments.push(urls);
        for (name, pem) in [
            ("cert", made.cert.pem()),
            ("key", made.signing_key.serialize_pem()),
        ] {
            let path = files.path().join(name);
            std::fs::write(&path, pem).expect("the file can be written");
            arguments.push(format!("--{name}-file={}", path.display()));
        }
        server.terminate().await;
        server.restart().await;

        let mut roots = RootCertStore::empty();
        roots
            .add(made.cert.der().clone())
            .expect("the certificate is valid");
        let mut config = ClientConfig::builder()
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec()];
        TlsPort {
            port,
            connector: Arc::new(config).into(),
            _files: files,
        }
    }
}
