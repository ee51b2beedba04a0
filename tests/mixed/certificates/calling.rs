//! Presents certificates to a member's client port and to its peer port.
//!
//! In TLS 1.3 a caller finishes its handshake before the member has judged it, so only the
//! response to a request shows that a certificate is accepted.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use hyper_util::rt::TokioIo;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};
use stele::proto::client::authpb::Permission;
use stele::proto::client::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::Code;
use tonic::transport::Endpoint;
use tower::service_fn;

use super::case::Case;
use super::cases::USERS;
use super::{Answers, Role, Verdict};
use crate::support::client::{Client, PASSWORD, ROOT, certified};
use crate::support::ports::free_port;
use crate::support::process::{Server, Settings};
use crate::support::requests::get_request;
use crate::support::wait::PATIENCE;

/// Starts a member, and calls it with each case as a client and as a peer.
pub async fn ask(settings: Settings, cases: &[Case]) -> Answers {
    let port = free_port();
    let address = format!("127.0.0.1:{port}");
    let mut member = Server::create(settings);
    let flags = [
        format!("--listen-client-urls={},https://{address}", member.url()),
        format!("--cert-file={}", certified::file("server")),
        format!("--key-file={}", certified::file("server")),
    ];
    member.settings_mut().arguments.extend(flags);
    member.restart().await;
    enable_auth(&member.client()).await;

    let mut answers = Answers::new();
    for case in cases {
        let calls = async { tokio::join!(as_client(&address, case), as_peer(&member, case)) };
        let timely = tokio::time::timeout(PATIENCE, calls).await;
        let (client, peer) = timely.expect(&case.name);
        answers.insert((case.name.clone(), Role::Client), client);
        answers.insert((case.name.clone(), Role::Peer), peer);
    }
    assert!(member.is_running(), "{}", member.log_tail());
    answers
}

/// Each user may read only the key with its own name, so reads reveal who a caller is.
async fn enable_auth(client: &Client) {
    for &name in USERS.iter().chain(&[ROOT]) {
        let user = AuthUserAddRequest {
            name: name.into(),
            password: PASSWORD.into(),
            ..Default::default()
        };
        let permission = AuthRoleGrantPermissionRequest {
            name: name.into(),
            perm: Some(Permission {
                key: name.into(),
                ..Default::default()
            }),
        };
        let grant = AuthUserGrantRoleRequest {
            user: name.into(),
            role: name.into(),
        };
        client.call(user).await.unwrap();
        client
            .call(AuthRoleAddRequest { name: name.into() })
            .await
            .unwrap();
        client.call(permission).await.unwrap();
        client.call(grant).await.unwrap();
    }
    client.call(AuthEnableRequest {}).await.unwrap();
}

async fn as_client(address: &str, case: &Case) -> Verdict {
    let endpoint = Endpoint::try_from(format!("http://{address}")).unwrap();
    let (address, case) = (address.to_owned(), case.clone());
    let connector = service_fn(move |_| {
        let (address, case) = (address.clone(), case.clone());
        async move { connect(&address, &case, "h2").await.map(TokioIo::new) }
    });
    let client = Client::on(endpoint.connect_with_connector_lazy(connector));
    for &user in USERS {
        match client
            .call(get_request(user))
            .await
            .map_err(|status| status.code())
        {
            Ok(_) => return Verdict::User(user),
            Err(Code::PermissionDenied | Code::InvalidArgument) => {}
            Err(_) => return Verdict::Refused,
        }
    }
    Verdict::Accepted
}

async fn as_peer(member: &Server, case: &Case) -> Verdict {
    let exchange = async {
        let mut stream = connect(&member.peer_address(), case, "http/1.1").await?;
        stream.write_all(b"GET /version HTTP/1.0\r\n\r\n").await?;
        stream.read_u8().await
    };
    match exchange.await {
        Ok(_) => Verdict::Accepted,
        Err(_) => Verdict::Refused,
    }
}

async fn connect(address: &str, case: &Case, protocol: &str) -> io::Result<TlsStream<TcpStream>> {
    let root = CertificateDer::from_pem_file(certified::file("users-ca")).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(root).unwrap();
    let mut config = ClientConfig::builder_with_protocol_versions(&[case.version])
        .with_root_certificates(roots)
        .with_client_cert_resolver(case.resolver());
    config.alpn_protocols = vec![protocol.into()];

    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let connector = TlsConnector::from(Arc::new(config));
    connector.connect(Ipv4Addr::LOCALHOST.into(), stream).await
}
