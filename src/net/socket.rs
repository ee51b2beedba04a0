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

/// The length of the accept queue. The kernel caps it at `somaxconn`.
const BACKLOG: u32 = 4096;

/// Idle time before the kernel probes whether the other side is alive, and the time between probes.
/// Linux gives up after nine probes.
const TCP_KEEPALIVE: Duration = Duration::from_secs(30);

/// The most unsent data in a socket. By default Linux queues megabytes, and reports room only when a
/// third of them are sent. A slow client would then look like one that reads nothing, and on a slow
/// link, pings would wait behind entries.
const MAX_UNSENT_BYTES: u32 = 256 << 10;

/// See [`limit_unread_time`].
const UNREAD_LIMIT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SocketOptions {
    /// SO_REUSEPORT: several processes may listen on one port.
    pub reuses_port: bool,
}

#[derive(Debug, Error)]
#[error("cannot listen on {url}: {source}")]
pub(crate) struct BindError {
    pub url: Url,
    pub source: io::Error,
}

/// A bound socket that is not served yet.
#[derive(Debug)]
pub(crate) struct Listener {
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

pub(super) enum Accepted {
    Tcp(TcpStream, SocketAddr),
    Unix(UnixStream),
}

impl Accepted {
    fn tcp((stream, mut remote): (TcpStream, SocketAddr)) -> Accepted {
        // A dual-stack socket reports IPv4 clients as `::ffff:a.b.c.d`.
        remote.set_ip(remote.ip().to_canonical());
        tune(&stream);
        Accepted::Tcp(stream, remote)
    }
}

impl Socket {
    pub(super) async fn accept(&self) -> io::Result<Accepted> {
        match self {
            Socket::Tcp(listener) => listener.accept().await.map(Accepted::tcp),
            Socket::Unix(listener, _file) => Ok(Accepted::Unix(listener.accept().await?.0)),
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
                    waiting.push(Accepted::tcp((TcpStream::from_std(stream)?, peer)));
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

/// Removes a Unix socket's file on drop.
#[derive(Debug)]
pub(super) struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // Ignore errors: the file may already be gone.
        let _ = std::fs::remove_file(&self.0);
    }
}

impl Listener {
    /// Opens the socket of `url`. Must be called in a tokio runtime.
    #[cfg(test)]
    pub(crate) fn bind(url: &Url, options: &SocketOptions) -> Result<Listener, BindError> {
        Listener::bind_among(url, &[], options)
    }

    /// Binds `url`. A wildcard address gets a dual-stack socket, unless that would collide with
    /// another of `urls` on the same port, as in `0.0.0.0:2379,[::1]:2379`.
    fn bind_among(url: &Url, urls: &[Url], options: &SocketOptions) -> Result<Listener, BindError> {
        let socket = match url.host_and_port() {
            Some((host, port)) => {
                let mut others = urls.iter().filter_map(Url::host_and_port);
                let owns_port = !others.any(|other| other.1 == port && other.0 != host);
                options.bind_tcp(host, port, owns_port).map(Socket::Tcp)
            }
            None => bind_unix(url.socket_file().expect("a URL has a port or a file")),
        };
        let url = url.clone();
        Ok(Listener {
            urls: vec![url.clone()],
            socket: socket.map_err(|source| BindError { url, source })?,
            slots: Slots::for_clients(),
        })
    }

    /// Opens the sockets of `urls`. URLs with the same host and port share a socket; the first
    /// byte of a connection shows whether it uses TLS.
    pub(crate) fn bind_all(
        urls: &[Url],
        options: &SocketOptions,
    ) -> Result<Vec<Listener>, BindError> {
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

    /// Limits this listener's open connections with `slots` instead of the limit that the client
    /// ports share.
    pub(crate) fn with_slots(self, slots: Slots) -> Listener {
        Listener { slots, ..self }
    }

    pub(crate) fn urls(&self) -> &[Url] {
        &self.urls
    }

    /// The bound address, with the actual port if port 0 was requested. `None` for a Unix socket.
    pub(crate) fn local_addr(&self) -> Option<SocketAddr> {
        match &self.socket {
            Socket::Tcp(listener) => listener.local_addr().ok(),
            Socket::Unix(..) => None,
        }
    }
}

/// Sets the TCP options of an accepted or dialed connection.
pub(super) fn tune(stream: &TcpStream) {
    let keepalive = socket2::TcpKeepalive::new()
        .with_time(TCP_KEEPALIVE)
        .with_interval(TCP_KEEPALIVE);
    let socket = socket2::SockRef::from(stream);
    // A failure is not fatal, because the connection works without these options.
    let tuned = stream
        .set_nodelay(true)
        .and_then(|()| socket.set_tcp_keepalive(&keepalive))
        .and_then(|()| socket.set_tcp_notsent_lowat(MAX_UNSENT_BYTES));
    if let Err(error) = tuned {
        debug!(%error, "failed to set the socket options of a connection");
    }
}

/// Lets the kernel drop the connection if sent data waits for [`UNREAD_LIMIT`], so that a member
/// soon dials again. This is not for clients: Linux applies it also to a live one that has paused.
pub(super) fn limit_unread_time(stream: &TcpStream) {
    if let Err(error) = socket2::SockRef::from(stream).set_tcp_user_timeout(Some(UNREAD_LIMIT)) {
        debug!(%error, "failed to set the socket options of a connection");
    }
}

impl SocketOptions {
    fn bind_tcp(&self, host: &str, port: u16, owns_port: bool) -> io::Result<TcpListener> {
        let listen = |ip: IpAddr, is_dual_stack| self.listen((ip, port).into(), is_dual_stack);
        match host.parse::<IpAddr>() {
            // The fallback is for a kernel without IPv6.
            Ok(ip) if ip.is_unspecified() && owns_port => {
                listen(Ipv6Addr::UNSPECIFIED.into(), true).or_else(|error| {
                    let (listener, address) = (listen(ip, false)?, SocketAddr::new(ip, port));
                    info!(%address, %error, "cannot listen on both IPv4 and IPv6");
                    Ok(listener)
                })
            }
            Ok(ip) => listen(ip, false),
            // As in Go, IPv4 is tried first.
            Err(_) if host == "localhost" => match listen(Ipv4Addr::LOCALHOST.into(), false) {
                Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {
                    listen(Ipv6Addr::LOCALHOST.into(), false)
                }
                bound => bound,
            },
            Err(_) => Err(io::ErrorKind::AddrNotAvailable.into()),
        }
    }

    fn listen(&self, address: SocketAddr, is_dual_stack: bool) -> io::Result<TcpListener> {
        let socket = tcp_socket(address)?;
        if is_dual_stack {
            socket2::SockRef::from(&socket).set_only_v6(false)?;
        }
        // Let a restarted member bind the port while old connections are still in TIME_WAIT.
        socket.set_reuseaddr(true)?;
        socket.set_reuseport(self.reuses_port)?;
        socket.bind(address)?;
        socket.listen(BACKLOG)
    }
}

pub(super) fn tcp_socket(address: SocketAddr) -> io::Result<TcpSocket> {
    match address {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    }
}

fn bind_unix(path: PathBuf) -> io::Result<Socket> {
    // A killed process leaves its socket file behind.
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(Socket::Unix(UnixListener::bind(&path)?, SocketFile(path))),
    }
}
