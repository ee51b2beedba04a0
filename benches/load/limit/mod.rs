//! The limit server uses stele's HTTP/2 code, runtime and allocator, but stores nothing. It shows
//! the best performance that the transport and the client allow.
//!
//! The server is this same binary, started with [`ARGUMENT`] and the same flags as the other
//! benchmarked servers. A list returns fixed records. A get returns a record with the requested
//! key, so that the client's check passes. A write returns only a header, and a watch gets the
//! events of puts and deletions. `benches/kubernetes` starts this server too.

mod calls;
mod content;
mod watches;

use std::io;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;

use stele::internals::h2;

use self::calls::Nothing;
use self::content::Content;

/// This argument makes the benchmark binary run as the limit server.
pub const ARGUMENT: &str = "--serve-nothing";
/// Flags for the number of keys that the server pretends to hold, and the size of their values.
pub const KEYS: &str = "--keys=";
pub const VALUE_BYTES: &str = "--value-bytes=";

/// Serves until it is killed.
pub fn serve() -> ExitCode {
    let value = |name: &str| {
        std::env::args()
            .find_map(|argument| argument.strip_prefix(name).map(str::to_owned))
            .unwrap_or_else(|| panic!("{name} is missing"))
    };
    let url = value("--listen-client-urls=");
    let address: SocketAddr = url
        .strip_prefix("http://")
        .and_then(|address| address.parse().ok())
        .unwrap_or_else(|| panic!("{url} is not of the form http://address:port"));
    let number = |name: &str| -> usize { value(name).parse().expect("a number") };
    let content = Arc::new(Content::new(number(KEYS), number(VALUE_BYTES)));

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .expect("the runtime starts");
    let Err(error) = runtime.block_on(accept_all(address, content));
    eprintln!("cannot serve on {address}: {error}");
    ExitCode::FAILURE
}

async fn accept_all(
    address: SocketAddr,
    content: Arc<Content>,
) -> io::Result<std::convert::Infallible> {
    let listener = tokio::net::TcpListener::bind(address).await?;
    loop {
        let (socket, _) = listener.accept().await?;
        socket.set_nodelay(true)?;
        let service = Nothing(Arc::clone(&content));
        tokio::spawn(h2::serve(
            socket,
            &[],
            service,
            h2::Limits::default(),
            std::future::pending(),
        ));
    }
}
