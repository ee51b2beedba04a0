//! Tests the proxies that carry the network faults.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use crate::support::proxy::{Mode, Network, Proxy};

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
