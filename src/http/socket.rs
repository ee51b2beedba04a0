//! The sockets behind listen URLs: TCP, or a socket file.
//!
//! As in Go's `net.Listen`, `0.0.0.0` and `[::]` both mean every address of the
//! machine, IPv4 and IPv6.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use thiserror::Error;
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixStream};
use tracing::{debug, info};

use super::{Slots, Url};

/// Connections that wait to be accepted; the kernel lowers it to its own limit.
const BACKLOG: u32 = 4096;

/// Idle time before the kernel probes whether the other side is alive.
const TCP_KEEPALIVE: Duration = Duration::from_secs(30);

/// The kernel drops a connection whose sent data stays unacknowledged for this long.
const UNREAD_LIMIT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SocketOptions {
    /// SO_REUSEPORT: several processes may listen on one port.
    pub reuses_port: bool,
}

#[derive(Debug, Error)]
#[error("cannot listen on {url}: {source}")]
pub struct BindError {
    pub url: Url,
    pub source: io::Error,
}

/// A bound socket that is not served yet.
#[derive(Debug)]
pub struct Listener {
    /// Several URLs share a socket if they differ only in their use of TLS.
    urls: Vec<Url>,
    pub(super) socket: Socket,
    pub(super) slots: Slots,
}

#[derive(Debug)]
pub(super) enum Socket {
    Tcp(TcpListener),
    Unix(UnixListener, SocketFile),
}

/// An accepted connection.
pub(super) enum Accepted {
    Tcp(TcpStream, SocketAddr),
    Unix(UnixStream),
}

impl Accepted {
    fn tcp(stream: TcpStream, mut remote: SocketAddr) -> Accepted {
        // A dual-stack socket reports IPv4 clients as `::ffff:a.b.c.d`.
        remote.set_ip(remote.ip().to_canonical());
        tune(&stream);
        Accepted::Tcp(stream, remote)
    }
}

impl Socket {
    pub(super) async fn accept(&self) -> io::Result<Accepted> {
        match self {
            Socket::Tcp(listener) => {
                let (stream, peer) = listener.accept().await?;
                Ok(Accepted::tcp(stream, peer))
            }
            Socket::Unix(listener, _file) => {
                let (stream, _) = listener.accept().await?;
                Ok(Accepted::Unix(stream))
            }
        }
    }

    /// Closes the socket and returns the connections in its backlog, which the kernel would
    /// otherwise reset.
    pub(super) fn close(self) -> io::Result<Vec<Accepted>> {
        let mut waiting = Vec::new();
        // The sockets are non-blocking, so `accept` fails when the backlog is empty.
        match self {
            Socket::Tcp(listener) => {
                let listener = listener.into_std()?;
                while let Ok((stream, peer)) = listener.accept() {
                    stream.set_nonblocking(true)?;
                    waiting.push(Accepted::tcp(TcpStream::from_std(stream)?, peer));
                }
            }
            Socket::Unix(listener, _file) => {
                let listener = listener.into_std()?;
                while let Ok((stream, _)) = listener.accept() {
                    stream.set_nonblocking(true)?;
                    waiting.push(Accepted::Unix(UnixStream::from_std(stream)?));
                }
            }
        }
        Ok(waiting)
    }
}

/// The file of a Unix socket, removed with it.
#[derive(Debug)]
pub(super) struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // It does not matter if it is gone already.
        let _ = std::fs::remove_file(&self.0);
    }
}

impl Listener {
    /// Opens the socket of `url`. Must be called in a tokio runtime.
    pub fn bind(url: &Url, options: &SocketOptions) -> Result<Listener, BindError> {
        Listener::bind_among(url, &[], options)
    }

    /// If `urls` name the same port with another host, as in `0.0.0.0:2379,[::1]:2379`,
    /// a socket for both IP versions would collide with that one.
    fn bind_among(url: &Url, urls: &[Url], options: &SocketOptions) -> Result<Listener, BindError> {
        let socket = match (url.host_and_port(), url.socket_file()) {
            (Some((host, port)), _) => {
                let mut others = urls.iter().filter_map(Url::host_and_port);
                let owns_port = !others.any(|other| other.1 == port && other.0 != host);
                bind_tcp(host, port, owns_port, options).map(Socket::Tcp)
            }
            (None, Some(path)) => bind_unix(path),
            (None, None) => unreachable!("a URL has a port or a file"),
        };
        match socket {
            Ok(socket) => Ok(Listener {
                urls: vec![url.clone()],
                socket,
                slots: Slots::for_clients(),
            }),
            Err(source) => Err(BindError {
                url: url.clone(),
                source,
            }),
        }
    }

    /// Opens the sockets of `urls`. URLs with the same host and port share a socket; the first
    /// byte of a connection shows whether it uses TLS.
    pub fn bind_all(urls: &[Url], options: &SocketOptions) -> Result<Vec<Listener>, BindError> {
        let mut listeners: Vec<Listener> = Vec::new();
        for url in urls {
            let address = url.host_and_port();
            let shares = |listener: &&mut Listener| {
                address.is_some() && listener.urls[0].host_and_port() == address
            };
            match listeners.iter_mut().find(shares) {
                Some(listener) => listener.urls.push(url.clone()),
                None => listeners.push(Listener::bind_among(url, urls, options)?),
            }
        }
        Ok(listeners)
    }

    /// Counts its connections against `slots` instead of the clients' slots.
    pub fn with_slots(self, slots: Slots) -> Listener {
        Listener { slots, ..self }
    }

    pub fn urls(&self) -> &[Url] {
        &self.urls
    }

    /// The bound address, with the port that the kernel chose for port 0. `None` for a socket
    /// file.
    pub fn local_addr(&self) -> Option<SocketAddr> {
        match &self.socket {
            Socket::Tcp(listener) => listener.local_addr().ok(),
            Socket::Unix(..) => None,
        }
    }
}

/// Sets the TCP options of an accepted or dialed connection.
pub(super) fn tune(stream: &TcpStream) {
    let keepalive = socket2::TcpKeepalive::new().with_time(TCP_KEEPALIVE);
    let socket = socket2::SockRef::from(stream);
    // Without these the connection still works.
    let tuned = stream
        .set_nodelay(true)
        .and_then(|()| socket.set_tcp_keepalive(&keepalive))
        .and_then(|()| socket.set_tcp_user_timeout(Some(UNREAD_LIMIT)));
    if let Err(error) = tuned {
        debug!(%error, "cannot tune a connection");
    }
}

/// `localhost` is tried as IPv4 first, as Go does.
fn bind_tcp(
    host: &str,
    port: u16,
    owns_port: bool,
    options: &SocketOptions,
) -> io::Result<TcpListener> {
    if host != "localhost" {
        let address: IpAddr = host.parse().map_err(|_| io::ErrorKind::AddrNotAvailable)?;
        let address = SocketAddr::new(address, port);
        if address.ip().is_unspecified() && owns_port {
            return bind_dual_stack(address, options);
        }
        return bind_address(address, options);
    }
    let bind = |ip: IpAddr| bind_address((ip, port).into(), options);
    bind(Ipv4Addr::LOCALHOST.into()).or_else(|error| match error.kind() {
        io::ErrorKind::AddrNotAvailable => bind(Ipv6Addr::LOCALHOST.into()),
        _ => Err(error),
    })
}

/// Falls back to `address` alone, for example on a kernel without IPv6.
fn bind_dual_stack(address: SocketAddr, options: &SocketOptions) -> io::Result<TcpListener> {
    let dual = TcpSocket::new_v6().and_then(|socket| {
        socket2::SockRef::from(&socket).set_only_v6(false)?;
        let any = (Ipv6Addr::UNSPECIFIED, address.port());
        listen(socket, any.into(), options)
    });
    dual.or_else(|error| {
        let listener = bind_address(address, options)?;
        info!(%address, %error, "listening on one IP version only");
        Ok(listener)
    })
}

fn bind_address(address: SocketAddr, options: &SocketOptions) -> io::Result<TcpListener> {
    listen(tcp_socket(address)?, address, options)
}

pub(super) fn tcp_socket(address: SocketAddr) -> io::Result<TcpSocket> {
    match address {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    }
}

fn listen(
    socket: TcpSocket,
    address: SocketAddr,
    options: &SocketOptions,
) -> io::Result<TcpListener> {
    // A restart must not wait for the previous process's connections to leave TIME_WAIT.
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(options.reuses_port)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

fn bind_unix(path: PathBuf) -> io::Result<Socket> {
    // A killed process leaves its socket file behind.
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    Ok(Socket::Unix(UnixListener::bind(&path)?, SocketFile(path)))
}
