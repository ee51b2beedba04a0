//! A user-space network between the members. Each peer port has a TCP proxy, and each direction
//! between two members has a mode.
//!
//! Unlike network namespaces, this needs no privileges. All members reach a given peer through the
//! same proxy address, so the proxy identifies the connecting process by its socket. Bytes from
//! `a` to `b` are subject to the mode of the link `(a, b)` regardless of which side opened the
//! connection, so a fault can affect just one direction.
//!
//! The proxy cannot lose, repeat or reorder bytes within a connection, but TCP hides such faults
//! from programs anyway. Its port refuses connections once the test has killed the member or seen
//! it exit. Otherwise TCP's handshake succeeds at once, whatever the mode.

use std::collections::BTreeMap;
use std::net::{Shutdown, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use parking_lot::Mutex;
use socket2::{SockRef, Socket, Type};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::ports::{Port, free_port};

/// How one direction of a link treats data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    #[default]
    Pass,
    /// Data arrives this much later. Data that follows does not wait for it, as on a long wire.
    Delay(Duration),
    /// Each connection carries at most this many bytes per second.
    Rate(u32),
    /// Data, new connections and the ends of connections are held until the mode changes. This
    /// simulates packet loss with TCP retransmission.
    Hold,
    /// Connections break and new ones are closed at once.
    Cut,
}

/// The member numbers of sender and receiver.
type Link = (usize, usize);

type Modes = BTreeMap<Link, Mode>;

/// The state of all links. Cheap to clone; all clones are the same network.
#[derive(Clone)]
pub struct Network {
    modes: watch::Sender<Modes>,
    /// The latest process id of each member.
    processes: Arc<Mutex<BTreeMap<usize, u32>>>,
}

impl Network {
    pub fn new() -> Network {
        Network {
            modes: watch::Sender::new(Modes::new()),
            processes: Arc::default(),
        }
    }

    pub fn set(&self, from: usize, to: usize, mode: Mode) {
        self.modes.send_modify(|modes| {
            modes.insert((from, to), mode);
        });
    }

    /// Restores all links.
    pub fn heal(&self) {
        self.modes.send_modify(BTreeMap::clear);
    }

    pub fn register(&self, member: usize, process_id: u32) {
        self.processes.lock().insert(member, process_id);
    }

    /// The member that opened the connection from `peer`. Returns `None` if the connection is
    /// already closed or does not belong to a member.
    async fn caller(&self, peer: SocketAddr, local: SocketAddr) -> Option<usize> {
        // Retry, because a child may connect before its process id is registered.
        const ATTEMPTS: usize = 50;
        const PAUSE: Duration = Duration::from_millis(5);
        for _ in 0..ATTEMPTS {
            let inode = inode_of(peer, local).expect("the kernel supports sock_diag")?;
            let mut processes = self.processes.lock().clone().into_iter();
            if let Some((member, _)) = processes.find(|(_, id)| has_socket(*id, inode)) {
                return Some(member);
            }
            tokio::time::sleep(PAUSE).await;
        }
        None
    }
}

/// The proxy in front of one member's peer port. Dropping it closes its connections.
pub struct Proxy {
    pub address: SocketAddr,
    network: Network,
    member: usize,
    target: SocketAddr,
    /// It stays bound while it refuses connections.
    socket: std::net::TcpListener,
    runtime: Handle,
    /// The task that accepts connections, unless the port refuses them.
    accepting: Option<JoinSet<()>>,
    connections: Arc<Mutex<JoinSet<()>>>,
    _port: Port,
}

impl Proxy {
    /// Accepts connections for `member`, which listens on `target`.
    pub fn start(network: &Network, member: usize, target: &str) -> io::Result<Proxy> {
        let port = free_port();
        let socket = std::net::TcpListener::bind(format!("127.0.0.1:{port}"))?;
        socket.set_nonblocking(true)?;
        let mut proxy = Proxy {
            address: socket.local_addr()?,
            network: network.clone(),
            member,
            target: target.parse().map_err(io::Error::other)?,
            socket,
            runtime: Handle::current(),
            accepting: None,
            connections: Arc::default(),
            _port: port,
        };
        proxy.listen()?;
        Ok(proxy)
    }

    /// Tells the network that the member has started as this process, and accepts connections.
    pub fn register(&mut self, process_id: u32) {
        self.network.register(self.member, process_id);
        if self.accepting.is_none() {
            self.listen().expect("the port is still ours");
        }
    }

    /// Refuses new connections, like the port of a dead member. Data in flight still arrives.
    pub fn refuse(&mut self) {
        if self.accepting.take().is_some() {
            // Unlike a close, this takes effect at once for all copies of the socket.
            let stopped = SockRef::from(&self.socket).shutdown(Shutdown::Read);
            stopped.expect("the socket listens");
        }
    }

    fn listen(&mut self) -> io::Result<()> {
        /// Far more than the peers open at once.
        const BACKLOG: i32 = 1_024;
        let _entered = self.runtime.enter();
        SockRef::from(&self.socket).listen(BACKLOG)?;
        let listener = TcpListener::from_std(self.socket.try_clone()?)?;
        let (address, target, member) = (self.address, self.target, self.member);
        let (network, connections) = (self.network.clone(), self.connections.clone());
        self.accepting.insert(JoinSet::new()).spawn(async move {
            loop {
                // A failed accept affects only that connection, unless `refuse` is ending this task.
                let Ok((accepted, peer)) = listener.accept().await else {
                    tokio::task::yield_now().await;
                    continue;
                };
                let (network, mut connections) = (network.clone(), connections.lock());
                connections.spawn(async move {
                    if let Some(caller) = network.caller(peer, address).await {
                        connect(&network, accepted, target, caller, member).await;
                    }
                });
                while connections.try_join_next().is_some() {}
            }
        });
        Ok(())
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }
}

/// Relays one connection until a side closes or the link is cut. A socket error just closes the
/// connection, which the members must handle.
async fn connect(
    network: &Network,
    accepted: TcpStream,
    target: SocketAddr,
    caller: usize,
    member: usize,
) {
    let mut modes = network.modes.subscribe();
    let links = [(caller, member), (member, caller)];
    let has = |modes: &Modes, mode| links.iter().any(|link| modes.get(link) == Some(&mode));
    let released = modes.wait_for(|modes| has(modes, Mode::Cut) || !has(modes, Mode::Hold));
    if !released.await.is_ok_and(|modes| !has(&modes, Mode::Cut)) {
        return;
    }
    let Ok(connected) = TcpStream::connect(target).await else {
        return;
    };
    for stream in [&accepted, &connected] {
        if stream.set_nodelay(true).is_err() {
            return;
        }
    }
    let (accepted_read, accepted_write) = accepted.into_split();
    let (connected_read, connected_write) = connected.into_split();
    let there = pump(
        accepted_read,
        connected_write,
        (caller, member),
        modes.clone(),
    );
    let back = pump(connected_read, accepted_write, (member, caller), modes);
    tokio::select! {
        () = there => {}
        () = back => {}
    }
}

/// Copies bytes in one direction according to the link's mode.
async fn pump(
    from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    link: Link,
    mut modes: watch::Receiver<Modes>,
) {
    // Enough for a chunk every 100 microseconds on a link with a delay of 100 ms.
    const CHUNKS_IN_FLIGHT: usize = 1_000;
    let (sender, mut in_flight) = mpsc::channel::<(Instant, Vec<u8>)>(CHUNKS_IN_FLIGHT);
    let depart = depart(from, sender, link, modes.clone());
    let arrive = async move {
        while let Some((due, chunk)) = in_flight.recv().await {
            // A timer takes up to a millisecond even if it is due.
            if due > Instant::now() {
                tokio::time::sleep_until(due).await;
            }
            // If the receiver has closed, the other direction tells the sender, in its own mode.
            let _ = to.write_all(&chunk).await;
        }
    };
    tokio::select! {
        biased;
        // An error means that the network was dropped, which also cuts the link.
        _ = modes.wait_for(|modes| modes.get(&link) == Some(&Mode::Cut)) => {}
        _ = async { tokio::join!(depart, arrive) } => {}
    }
}

/// Reads chunks until the sender closes, and queues each with its time of arrival. The close or
/// reset travels as an empty chunk.
async fn depart(
    mut from: OwnedReadHalf,
    in_flight: mpsc::Sender<(Instant, Vec<u8>)>,
    link: Link,
    mut modes: watch::Receiver<Modes>,
) {
    /// A link with a rate forwards its bytes in this many chunks per second.
    const CHUNKS_PER_SECOND: u32 = 50;
    let mode = |modes: &Modes| modes.get(&link).copied().unwrap_or_default();
    let mut buffer = vec![0; 64 << 10];
    loop {
        let limit = match mode(&modes.borrow()) {
            Mode::Rate(rate) => buffer.len().min(rate.div_ceil(CHUNKS_PER_SECOND) as usize),
            _ => buffer.len(),
        };
        let length = from.read(&mut buffer[..limit]).await.unwrap_or(0);
        let released = modes.wait_for(|modes| mode(modes) != Mode::Hold);
        let released = released.await.map_or(Mode::Cut, |modes| mode(&modes));
        let mut due = Instant::now();
        match released {
            Mode::Cut => return,
            Mode::Delay(time) => due += time,
            Mode::Rate(rate) => {
                tokio::time::sleep(Duration::from_secs(length as u64) / rate).await;
            }
            Mode::Pass | Mode::Hold => {}
        }
        let chunk = buffer[..length].to_vec();
        if in_flight.send((due, chunk)).await.is_err() || length == 0 {
            return;
        }
    }
}

/// The inode of the socket from `local` to `remote`, both on 127.0.0.1, unless it has been closed.
///
/// This asks for the one socket, as sock_diag(7) describes. Reading `/proc/net/tcp` instead takes
/// milliseconds, and on a busy machine the members would give up and dial faster than that.
fn inode_of(local: SocketAddr, remote: SocketAddr) -> io::Result<Option<u32>> {
    const SOCK_DIAG_BY_FAMILY: [u8; 2] = 20_u16.to_ne_bytes();
    const REQUEST_BYTES: u32 = 72;
    const LOOPBACK: [u8; 16] = [127, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let request = [
        // nlmsghdr, without a sequence number and a sender.
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY,
        &(libc::NLM_F_REQUEST as u16).to_ne_bytes(),
        &[0; 8],
        // inet_diag_req_v2, for any state.
        &[libc::AF_INET as u8, libc::IPPROTO_TCP as u8, 0, 0],
        &[0xff; 4],
        // inet_diag_sockid, for any interface and any cookie.
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &LOOPBACK,
        &LOOPBACK,
        &[0; 4],
        &[0xff; 8],
    ];
    let protocol = Some(libc::NETLINK_SOCK_DIAG.into());
    let mut kernel = Socket::new(libc::AF_NETLINK.into(), Type::DGRAM, protocol)?;
    kernel.send(&request.concat())?;
    // nlmsghdr and inet_diag_msg, which ends with the inode. If the socket is gone, the response
    // has another type and quotes the request, so it is long enough too.
    let mut response = [0; 88];
    io::Read::read_exact(&mut kernel, &mut response)?;
    let inode = u32::from_ne_bytes(*response.last_chunk().expect("it has four bytes"));
    Ok((response[4..6] == SOCK_DIAG_BY_FAMILY && inode != 0).then_some(inode))
}

/// Whether a process has the socket with this inode open. If its file descriptors cannot be listed,
/// the process has exited.
fn has_socket(process_id: u32, inode: u32) -> bool {
    let Ok(entries) = fs::read_dir(format!("/proc/{process_id}/fd")) else {
        return false;
    };
    let socket = format!("socket:[{inode}]");
    entries
        .filter_map(Result::ok)
        .filter_map(|entry| fs::read_link(entry.path()).ok())
        .any(|target| target.as_os_str() == socket.as_str())
}
