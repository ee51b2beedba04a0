//! A server inside a test's own process.
//!
//! [`start`] returns once the server answers. Any etcd client can connect to its endpoint:
//!
//! ```no_run
//! let server = stele::embed::start(&[])?;
//! println!("{}", server.endpoint());
//! # Ok::<(), std::io::Error>(())
//! ```
//!
//! `examples/embed.rs` is a whole program. With [`EmbeddedServer::routes`], a program serves the API from
//! its own tonic server, as `examples/own_server.rs` does.
//!
//! Each server has its own threads, free ports on loopback and a temporary directory, so tests can
//! run in parallel, with any runtime or none. It has `--stele-faults`. All servers of a process
//! share their metrics, and log through `tracing`, if the program has installed a subscriber.
//!
//! **The store is temporary.** By default it never syncs, and its data is deleted when the server is
//! dropped. For data that must last, run the `stele` program.

use std::io;
use std::net::Ipv4Addr;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{self, JoinHandle};

use tokio::net::TcpSocket;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tracing::warn;

use crate::config::{self, Action};
use crate::limits::tasks;
use crate::net::hosted_routes;
use crate::node::Node;

/// `serve` chooses the directories and the client port itself, and a file would replace its options.
const REFUSED: [&str; 5] = [
    "data-dir",
    "wal-dir",
    "listen-client-urls",
    "advertise-client-urls",
    "config-file",
];

/// A running server. Dropping it stops the server and deletes its data.
#[derive(Debug)]
#[must_use = "the server stops when this is dropped"]
pub struct EmbeddedServer {
    endpoint: String,
    routes: Routes,
    stop: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

/// Starts an empty server. `options` are further options of the server, such as
/// `--quota-backend-bytes=1000000`. `ETCD_` variables are not read.
///
/// # Errors
/// Fails if an option is invalid, or if the server cannot start. The server has a temporary directory
/// and chooses its own client port, so it refuses `--data-dir`, `--wal-dir`, `--listen-client-urls`,
/// `--advertise-client-urls` and `--config-file`.
pub fn start(options: &[&str]) -> io::Result<EmbeddedServer> {
    check_options(options)?;

    let options = Vec::from_iter(options.iter().map(ToString::to_string));
    let (started, outcome) = sync_channel(1);
    let stop = CancellationToken::new();
    let stopped = stop.clone();
    let thread = thread::Builder::new()
        .name("stele-embed".into())
        .spawn(move || {
            if let Err(error) = serve(options, &started, &stopped) {
                started.send(Err(error)).expect("`start` waits for this");
            }
        })?;

    let (endpoint, routes) = outcome.recv().map_err(io::Error::other)??;
    Ok(EmbeddedServer {
        endpoint,
        routes,
        stop,
        thread: Some(thread),
    })
}

impl EmbeddedServer {
    /// The URL for clients, such as `http://127.0.0.1:40113`.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// All gRPC services, for [`tonic::transport::Server::add_routes`]. A service that the program
    /// adds replaces stele's service of the same name.
    ///
    /// The calls run on the program's runtime, which needs timers. Client certificates identify no
    /// user. Once this server is dropped, its streams end, and calls fail with `Unavailable`. A stream
    /// whose client does not read may keep the store's files open until its connection closes.
    pub fn routes(&self) -> Routes {
        self.routes.clone()
    }
}

impl Drop for EmbeddedServer {
    fn drop(&mut self) {
        self.stop.cancel();
        let has_panicked = self.thread.take().is_some_and(|it| it.join().is_err());
        assert!(
            !has_panicked || thread::panicking(),
            "the embedded server has panicked"
        );
    }
}

fn check_options(options: &[&str]) -> io::Result<()> {
    for option in options {
        let flag = option.split_once('=').map_or(*option, |(flag, _)| flag);
        let name = flag.trim_start_matches('-');
        if flag.starts_with('-') && REFUSED.contains(&name) {
            let problem = format!(
                "an embedded server takes no --{name}: it chooses its own port and a temporary \
                 directory, and deletes its data when it is dropped; leave the option out, or run \
                 the stele program"
            );
            return Err(io::Error::new(io::ErrorKind::InvalidInput, problem));
        }
    }
    Ok(())
}

fn serve(
    options: Vec<String>,
    started: &SyncSender<io::Result<(String, Routes)>>,
    stop: &CancellationToken,
) -> io::Result<()> {
    // The member must advertise its port before it listens. A bound socket reserves one.
    let (dir, port) = (
        tempfile::TempDir::with_prefix("stele-embed-")?,
        TcpSocket::new_v4()?,
    );
    port.set_reuseaddr(true)?;
    port.bind((Ipv4Addr::LOCALHOST, 0).into())?;
    let url = format!("http://{}", port.local_addr()?);
    let own = [
        format!("--data-dir={}", dir.path().display()),
        format!("--listen-client-urls={url}"),
        format!("--advertise-client-urls={url}"),
    ];
    let defaults = [
        "--listen-peer-urls=http://127.0.0.1:0",
        "--unsafe-no-fsync",
        "--stele-faults",
    ];
    let args = defaults
        .map(String::from)
        .into_iter()
        .chain(options)
        .chain(own);
    let Action::Serve(config) = config::read(args, []).map_err(io::Error::other)? else {
        return Err(io::Error::other(
            "--help and --version start no server; leave them out",
        ));
    };
    for notice in &config.notices {
        warn!("{notice}");
    }

    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(2).enable_all().build()?;
    tasks::block_on(&runtime, async {
        let node = Node::start(*config).await.map_err(io::Error::other)?;
        let routes = hosted_routes(&node.grpc);
        started
            .send(Ok((url, routes)))
            .expect("`start` waits for this");
        stop.cancelled().await;
        node.stop().await;
        Ok(())
    })
}
