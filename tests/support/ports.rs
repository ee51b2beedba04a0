//! Free TCP ports for child processes.
//!
//! The ports are below the kernel's ephemeral range, so outgoing connections never take them. Each
//! test process reserves a block of ports. A stopped server keeps its ports, so that its clients
//! cannot reach another test's server by mistake. An unrelated process can still take a port. The
//! child then fails with "address already in use", and the caller retries with other ports.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::File;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::Mutex;
use tokio::net::TcpSocket;

const FIRST: u32 = 20_000;
const BLOCKS: u32 = 10;
/// Ports per block: far more than a process needs at a time.
const BLOCK_PORTS: u32 = 1_000;

/// The ports of this process.
struct Block {
    first: u32,
    /// The block's lock file, held until the process exits. It is `None` if all blocks were taken,
    /// in which case this process shares a block with another process.
    _lock: Option<File>,
}

static BLOCK: LazyLock<Block> = LazyLock::new(|| {
    let first = |number| FIRST + number * BLOCK_PORTS;
    let own = (0..BLOCKS).find_map(|number| {
        // Not in TMPDIR, because processes with different ones still share the ports.
        let path = format!("/tmp/stele-test-ports-{number}");
        // Skip this block if its lock file cannot be opened: the file belongs to another user.
        let file = File::options().append(true).create(true).open(path).ok()?;
        file.try_lock().ok()?;
        Some(Block {
            first: first(number),
            _lock: Some(file),
        })
    });
    own.unwrap_or_else(|| Block {
        first: first(std::process::id() % BLOCKS),
        _lock: None,
    })
});

/// The ports reserved for this process's servers.
static TAKEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());

/// A port that stays reserved within this process until this value is dropped.
pub struct Port(u16);

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Drop for Port {
    fn drop(&mut self) {
        TAKEN.lock().remove(&self.0);
    }
}

/// Reserves a port that is currently free.
pub fn free_port() -> Port {
    static GIVEN: AtomicU32 = AtomicU32::new(0);
    for _ in 0..BLOCK_PORTS {
        let offset = GIVEN.fetch_add(1, Ordering::Relaxed) % BLOCK_PORTS;
        let port = u16::try_from(BLOCK.first + offset).expect("the range ends below 65536");
        if probe(port).is_ok() && TAKEN.lock().insert(port) {
            return Port(port);
        }
    }
    panic!("no free port from {} on", BLOCK.first);
}

/// Fails if the port is in use. The probe does not listen, because that would keep the port from its
/// owner: a child that another thread is starting holds a copy of the socket for a moment.
fn probe(port: u16) -> std::io::Result<()> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(([127, 0, 0, 1], port).into())
}
