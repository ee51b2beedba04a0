//! Notifications for units of `Type=notify` (LIM-12). Without systemd they do nothing.
//!
//! A notification is one datagram to `NOTIFY_SOCKET`. We avoid the crate sd-notify because it
//! cannot send to abstract sockets, which some supervisors and container runtimes use.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use tracing::warn;

/// Sends newline-separated assignments, as described in sd_notify(3).
pub(super) fn notify(message: &str) {
    // Some supervisors set the variable to an empty string.
    let socket = std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty());
    if let Some(socket) = socket
        && let Err(error) = send(&socket, message)
    {
        warn!(%error, "cannot reach systemd");
    }
}

fn send(socket: &OsStr, message: &str) -> io::Result<usize> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(format!("{message}\n").as_bytes(), &address)
}
