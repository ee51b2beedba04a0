//! A user-space network between the members. Each peer port has a TCP proxy, and each direction
//! between two members has a mode.
//!
//! Unlike network namespaces, this needs no privileges. All members reach a given peer through the
//! same proxy address, so the proxy identifies the connecting process through `/proc`. Bytes from
//! `a` to `b` are subject to the mode of the link `(a, b)` regardless of which side opened the
//! connection, so a fault can affect just one direction.
//!
//! The proxy cannot lose, repeat or reorder bytes within a connection, but TCP hides such faults
//! from programs anyway.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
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
    /// Data is held until the mode changes. This simulates packet loss with TCP retransmission.
    Hold,
    /// Connections break and new ones are refused.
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
            let processes = self.processes.lock().clone();
            if let Ok(Some(inode)) = inode_of(peer, local)
                && let Some((member, _)) = processes
                    .iter()
                    .find(|(_, process_id)| has_socket(**process_id, inode))
            {
                return Some(*member);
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
    _port: Port,
    _tasks: JoinSet<()>,
}

impl Proxy {
    /// Accepts connections for `member`, which listens on `target`.
    pub fn start(network: &Network, member: usize, target: &str) -> io::Result<Proxy> {
        let (port, target) = (free_port(), target.parse().map_err(io::Error::other)?);
        let listener = std::net::TcpListener::bind(format!("127.0.0.1:{port}"))?;
        listener.set_nonblocking(true)?;
        let listener = TcpListener::from_std(listener)?;
        let (address, links) = (listener.local_addr()?, network.clone());
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                // A failed accept affects only that connection.
                if let Ok((accepted, peer)) = listener.accept().await {
                    let network = links.clone();
                    connections.spawn(async move {
                        if let Some(caller) = network.caller(peer, address).await {
                            connect(&network, accepted, target, caller, member).await;
                        }
                    });
                }
                while connections.try_join_next().is_some() {}
            }
        });
        Ok(Proxy {
            address,
            network: network.clone(),
            member,
            _port: port,
            _tasks: tasks,
        })
    }

    /// Tells the network that the member has started as this process.
    pub fn register(&self, process_id: u32) {
        self.network.register(self.member, process_id);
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
    let modes = network.modes.subscribe();
    let is_cut = |link| modes.borrow().get(&link) == Some(&Mode::Cut);
    if is_cut((caller, member)) || is_cut((member, caller)) {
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
        _ = there => {}
        _ = back => {}
    }
}

/// Copies bytes in one direction according to the link's mode.
async fn pump(
    from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    link: Link,
    mut modes: watch::Receiver<Modes>,
) -> io::Result<()> {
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
            to.write_all(&chunk).await?;
        }
        Ok(())
    };
    tokio::select! {
        biased;
        // An error means that the network was dropped, which also cuts the link.
        _ = modes.wait_for(|modes| modes.get(&link) == Some(&Mode::Cut)) => Ok(()),
        (read, written) = async { tokio::join!(depart, arrive) } => read.and(written),
    }
}

/// Reads chunks until the sender closes, and queues each with its time of arrival.
async fn depart(
    mut from: OwnedReadHalf,
    in_flight: mpsc::Sender<(Instant, Vec<u8>)>,
    link: Link,
    mut modes: watch::Receiver<Modes>,
) -> io::Result<()> {
    /// A link with a rate forwards its bytes in this many chunks per second.
    const CHUNKS_PER_SECOND: u32 = 50;
    let mode = |modes: &Modes| modes.get(&link).copied().unwrap_or_default();
    let mut buffer = vec![0; 64 << 10];
    loop {
        let limit = match mode(&modes.borrow()) {
            Mode::Rate(rate) => buffer.len().min(rate.div_ceil(CHUNKS_PER_SECOND) as usize),
            _ => buffer.len(),
        };
        let length = from.read(&mut buffer[..limit]).await?;
        if length == 0 {
            return Ok(());
        }
        let released = modes.wait_for(|modes| mode(modes) != Mode::Hold);
        let released = released.await.map_or(Mode::Cut, |modes| mode(&modes));
        let mut due = Instant::now();
        match released {
            Mode::Cut => return Ok(()),
            Mode::Delay(time) => due += time,
            Mode::Rate(rate) => {
                tokio::time::sleep(Duration::from_secs(length as u64) / rate).await;
            }
            Mode::Pass | Mode::Hold => {}
        }
        let chunk = buffer[..length].to_vec();
        if in_flight.send((due, chunk)).await.is_err() {
            return Ok(());
        }
    }
}

/// The inode of the socket from `local` to `remote`, both on 127.0.0.1.
fn inode_of(local: SocketAddr, remote: SocketAddr) -> io::Result<Option<u64>> {
    let ending = |address: SocketAddr| format!(":{:04X}", address.port());
    let (local, remote) = (ending(local), ending(remote));
    let table = fs::read_to_string("/proc/net/tcp")?;
    let inode = table.lines().skip(1).find_map(|line| {
        let mut columns = line.split_whitespace().skip(1);
        let is_it = columns.next()?.ends_with(&local) && columns.next()?.ends_with(&remote);
        is_it.then(|| columns.nth(6)?.parse().ok()).flatten()
    });
    Ok(inode)
}

/// Whether a process has the socket with this inode open. If its file descriptors cannot be listed,
/// the process has exited.
fn has_socket(process_id: u32, inode: u64) -> bool {
    let Ok(entries) = fs::read_dir(format!("/proc/{process_id}/fd")) else {
        return false;
    };
    entries
        .filter_map(Result::ok)
        .filter_map(|entry| fs::metadata(entry.path()).ok())
        .any(|metadata| metadata.ino() == inode)
}
