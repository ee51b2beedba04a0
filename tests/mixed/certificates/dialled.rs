//! Presents certificates as the servers that a member dials.
//!
//! The member starts in a cluster whose other members are listeners of this test. They close each
//! connection after the handshake, so the member dials again, and gets the next certificate.

use std::sync::Arc;

use futures_util::future::join_all;
use rustls::ServerConfig;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::case::Case;
use super::{Answers, Role, Verdict};
use crate::support::ports::free_port;
use crate::support::process::{Membership, Server, Settings};
use crate::support::wait::PATIENCE;

/// A member pauses before it dials a peer again, so many listeners share the cases.
const CASES_PER_LISTENER: usize = 10;

/// A member may also close a connection because of a timeout. A close without a TLS alert
/// therefore counts as a refusal only if it happens this many times.
const ATTEMPTS: usize = 5;

/// Starts a member, and lets it dial a server for each case.
pub async fn ask(settings: Settings, cases: &[Case]) -> Answers {
    let mut cases = cases.to_vec();
    cases.sort_by_key(|case| case.host);
    let by_host = cases.chunk_by(|one, other| one.host == other.host);

    // The election timeout also limits a handshake, and here dozens run at once.
    let mut member = Server::create(settings.argument("--election-timeout=30000"));
    let mut peers = vec![format!("member={}", member.peer_url())];
    let mut ports = Vec::new();
    let mut servers = Vec::new();
    for share in by_host.flat_map(|cases| cases.chunks(CASES_PER_LISTENER)) {
        let port = free_port();
        let listener = TcpListener::bind(format!("127.0.0.1:{port}")).await;
        peers.push(format!("peer{port}=https://{}:{port}", share[0].host));
        servers.push(serve(listener.unwrap(), share));
        // The port stays reserved, because the member keeps dialling it.
        ports.push(port);
    }
    member.settings_mut().membership = Some(Membership {
        name: "member".to_owned(),
        advertised_peer_url: member.peer_url(),
        initial_cluster: peers.join(","),
        is_new_cluster: true,
    });
    member.spawn();

    let timely = tokio::time::timeout(PATIENCE, join_all(servers)).await;
    member.kill();
    let answers = timely.unwrap_or_else(|_| panic!("a peer is not dialled\n{}", member.log_tail()));
    answers.into_iter().flatten().collect()
}

async fn serve(listener: TcpListener, cases: &[Case]) -> Answers {
    let mut answers = Answers::new();
    for case in cases {
        let verdict = present(&listener, case).await;
        answers.insert((case.name.clone(), Role::Server), verdict);
    }
    answers
}

async fn present(listener: &TcpListener, case: &Case) -> Verdict {
    let config = ServerConfig::builder_with_protocol_versions(&[case.version])
        .with_no_client_auth()
        .with_cert_resolver(case.resolver());
    let acceptor = TlsAcceptor::from(Arc::new(config));
    for _ in 0..ATTEMPTS {
        let (stream, _) = listener.accept().await.unwrap();
        let Err(error) = acceptor.accept(stream).await else {
            return Verdict::Accepted;
        };
        match error.downcast() {
            Ok(rustls::Error::AlertReceived(_)) => break,
            Ok(error) => panic!("the test cannot present {}: {error}", case.name),
            Err(_closed) => {}
        }
    }
    Verdict::Refused
}
