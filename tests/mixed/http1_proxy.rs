//! Tests members whose peer URLs lead through a proxy that speaks only HTTP/1.1.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Result;
use hyper::body::Incoming;
use hyper::client::conn::http1::handshake;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};

use crate::forwarding::assert_leases_are_forwarded;
use crate::membership::{assert_writes_are_read, fill_log};
use crate::replacement::has_got_snapshot;
use crate::support::cluster::Cluster;
use crate::support::cluster::agreement::run_stele;
use crate::support::ports::free_port;
use crate::support::process::Program::{Etcd, Stele};
use crate::support::process::Server;
use crate::support::requests::put_request;
use crate::support::wait::Wait;
use crate::{hasty_settings, with_short_log};

/// Starts a proxy for each member.
#[derive(Default)]
struct Proxies {
    /// While this is set, new connections are passed on unread, so that HTTP/2 works.
    is_transparent: Arc<AtomicBool>,
}

impl Proxies {
    /// Starts a proxy at a member's peer URL, and makes the member listen on another port.
    fn cover(&self, server: &mut Server) {
        let listener = std::net::TcpListener::bind(server.peer_address()).unwrap();
        listener.set_nonblocking(true).unwrap();
        let listener = TcpListener::from_std(listener).unwrap();
        let port = free_port();
        let flag = format!("--listen-peer-urls=http://127.0.0.1:{port}");
        server.settings_mut().arguments.push(flag);
        let is_transparent = self.is_transparent.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let is_transparent = is_transparent.load(Ordering::Relaxed);
                tokio::spawn(pass_on(client, format!("127.0.0.1:{port}"), is_transparent));
            }
        });
    }
}

async fn pass_on(mut client: TcpStream, target: String, is_transparent: bool) -> Result<()> {
    client.set_nodelay(true)?;
    if is_transparent {
        tokio::io::copy_bidirectional(&mut client, &mut connect(&target).await?).await?;
        return Ok(());
    }
    let forward = service_fn(|request| forward(request, target.clone()));
    let serving = Builder::new().serve_connection(TokioIo::new(client), forward);
    Ok(serving.await?)
}

/// Like nginx, opens a connection for each request, and asks for no trailers.
async fn forward(mut request: Request<Incoming>, target: String) -> Result<Response<Incoming>> {
    let (mut requests, connection) = handshake(TokioIo::new(connect(&target).await?)).await?;
    tokio::spawn(connection);
    request.headers_mut().remove("te");
    Ok(requests.send_request(request).await?)
}

async fn connect(target: &str) -> std::io::Result<TcpStream> {
    let stream = TcpStream::connect(target).await?;
    stream.set_nodelay(true).map(|()| stream)
}

/// How many gRPC connections the member has opened to its peers.
fn grpc_connections(server: &Server) -> usize {
    let log = std::fs::read_to_string(server.log_path()).unwrap();
    log.matches(r#""protocol":"stele""#).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_works_over_http1_until_http2_passes() {
    let proxies = Proxies::default();
    let cover = |_, server: &mut Server| proxies.cover(server);
    let mut cluster =
        Cluster::start_with(&[Stele; 2], with_short_log(hasty_settings()), cover).await;
    cluster.lead(0).await;
    assert_leases_are_forwarded(&cluster, 1).await;
    let wait = Wait::until("the quota is set");
    loop {
        let output = run_stele("quota set /a/ --keys 1", &cluster.urls()[1..], false).await;
        if output.status.success() {
            break;
        }
        wait.again(output).await;
    }
    fill_log(&cluster).await;

    let learner = cluster.reserve();
    proxies.cover(&mut cluster.servers[learner]);
    cluster.join(learner, Stele, 1).await;
    cluster.promote(learner, 1).await;
    assert!(has_got_snapshot(&cluster, learner).await);
    let root = cluster.root(learner).await;
    let put = |key: &'static str| put_request(&key.into(), &"".into(), 0);
    root.must(put("/a/1")).await;
    let refused = root.insist(put("/a/2")).await.unwrap_err();
    assert!(refused.message().contains("quota"), "{refused}");
    cluster.assert_agreement().await;
    assert_eq!(cluster.servers.iter().map(grpc_connections).max(), Some(0));

    proxies.is_transparent.store(true, Ordering::Relaxed);
    let wait = Wait::until("all members use gRPC");
    while let Some(fewest @ ..2) = cluster.servers.iter().map(grpc_connections).min() {
        wait.again(fewest).await;
    }
    assert_writes_are_read(&cluster).await;
    cluster.assert_agreement().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd: make mixed"]
async fn the_last_member_is_converted_behind_the_proxy() {
    let proxies = Proxies::default();
    let cover = |_, server: &mut Server| proxies.cover(server);
    let mut cluster = Cluster::start_with(&[Etcd; 2], hasty_settings(), cover).await;
    for number in 0..2 {
        assert_writes_are_read(&cluster).await;
        let server = &mut cluster.servers[number];
        server.stop().await;
        server.settings_mut().program = Stele;
        server.restart().await;
    }
    assert_writes_are_read(&cluster).await;
    cluster.assert_agreement().await;
}
