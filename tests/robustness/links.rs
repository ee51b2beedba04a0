//! Tests the proxies that carry the network faults.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use crate::support::cluster::Cluster;
use crate::support::process::{Program, Settings};
use crate::support::proxy::{Mode, Network, Proxy};
use crate::support::wait::PATIENCE;

/// This process plays both members. It is registered as the caller, member 0.
fn pair(network: &Network) -> (Proxy, TcpListener) {
    network.register(0, std::process::id());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let target = listener.local_addr().unwrap().to_string();
    let proxy = Proxy::start(network, 1, &target).unwrap();
    (proxy, listener)
}

/// Sends a byte each way, and returns which of them arrived within a second.
fn exchange(caller: &mut TcpStream, called: &mut TcpStream) -> [bool; 2] {
    let mut arrives = |from: bool| {
        let (sender, receiver) = if from {
            (&mut *caller, &mut *called)
        } else {
            (&mut *called, &mut *caller)
        };
        receiver
            .set_read_timeout(Some(Duration::from_secs(1)))
            .unwrap();
        sender.write_all(b"x").is_ok() && receiver.read_exact(&mut [0]).is_ok()
    };
    [arrives(true), arrives(false)]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_direction_obeys_its_own_mode() {
    let network = Network::new();
    let (proxy, listener) = pair(&network);
    let mut caller = TcpStream::connect(proxy.address).unwrap();
    let mut called = listener.accept().unwrap().0;
    assert_eq!(exchange(&mut caller, &mut called), [true, true]);
    network.set(1, 0, Mode::Hold);
    assert_eq!(exchange(&mut caller, &mut called), [true, false]);
    // The held byte arrives once the link is healed.
    network.heal();
    caller.read_exact(&mut [0]).unwrap();
    assert_eq!(exchange(&mut caller, &mut called), [true, true]);
    network.set(0, 1, Mode::Cut);
    assert_eq!(called.read(&mut [0]).unwrap(), 0, "the connection is open");
    let mut refused = TcpStream::connect(proxy.address).unwrap();
    assert_eq!(refused.read(&mut [0]).unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_held_link_hides_that_the_other_side_has_closed() {
    let network = Network::new();
    let (proxy, listener) = pair(&network);
    let mut caller = TcpStream::connect(proxy.address).unwrap();
    let called = listener.accept().unwrap().0;
    network.set(1, 0, Mode::Hold);
    drop(called);
    let silence = Duration::from_millis(300);
    caller.set_read_timeout(Some(silence)).unwrap();
    let error = caller.read(&mut [0]).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::WouldBlock);
    network.heal();
    caller.set_read_timeout(Some(PATIENCE)).unwrap();
    assert_eq!(caller.read(&mut [0]).unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_proxy_of_a_dead_member_refuses_connections() {
    let settings = Settings::new(Program::Stele).behind_proxy();
    let mut cluster = Cluster::start(&[Program::Stele], settings).await;
    let server = &mut cluster.servers[0];
    let address = server.advertised_peer_url().replace("http://", "");
    let failure = || TcpStream::connect(&address).err().map(|error| error.kind());
    server.kill();
    assert_eq!(failure(), Some(ErrorKind::ConnectionRefused));
    server.restart().await;
    assert_eq!(failure(), None);
    server.stop().await;
    assert_eq!(failure(), Some(ErrorKind::ConnectionRefused));
}
