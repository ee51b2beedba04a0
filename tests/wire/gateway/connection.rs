//! Sends raw HTTP/1 requests, and records the responses as lines of text.
//!
//! The lines keep the spelling and order of headers and trailers, and where chunks end. They hide
//! what differs between any two servers, such as dates and ids.

use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::support::process::Server;
use crate::support::wait::PATIENCE;

pub const CHUNKED: &str = "Transfer-Encoding: chunked";
pub const LENGTH: &str = "Content-Length: *";
/// The line before the content of each chunk.
pub const CHUNK: &str = "a chunk";
pub const LAST_CHUNK: &str = "the last chunk";
pub const OPEN: &str = "the connection serves another request";
pub const CLOSED: &str = "the connection is closed";

/// The values of these JSON keys depend on the server.
const HIDDEN_KEYS: [&str; 6] = [
    "cluster_id",
    "member_id",
    "raft_term",
    "etcdserver",
    "remaining_bytes",
    "blob",
];

pub struct Connection {
    stream: BufReader<TcpStream>,
    pub transcript: Vec<String>,
    /// The `Content-Length` of the current response.
    length: Option<usize>,
    is_chunked: bool,
}

impl Connection {
    pub async fn open(server: &Server) -> Connection {
        let stream = TcpStream::connect(server.address()).await.unwrap();
        Connection {
            stream: BufReader::new(stream),
            transcript: Vec::new(),
            length: None,
            is_chunked: false,
        }
    }

    pub async fn send(&mut self, text: &str) {
        self.stream.write_all(text.as_bytes()).await.unwrap();
    }

    /// Returns when the server has sent something.
    pub async fn readable(&mut self) {
        self.stream.fill_buf().await.unwrap();
    }

    /// Reads the status line and the headers.
    pub async fn head(&mut self) {
        self.length = None;
        self.is_chunked = false;
        loop {
            let line = self.line().await;
            if line.is_empty() {
                return;
            }
            self.is_chunked |= line == CHUNKED;
            if let Some(length) = line.strip_prefix("Content-Length: ") {
                self.length = Some(length.parse().unwrap());
                self.transcript.push(LENGTH.to_owned());
            } else if let Some(date) = line.strip_prefix("Date: ") {
                httpdate::parse_http_date(date).unwrap();
                self.transcript.push("Date: *".to_owned());
            } else {
                self.transcript.push(line);
            }
        }
    }

    /// Reads a body to its end, with its trailers.
    pub async fn body(&mut self) {
        if self.is_chunked {
            while self.chunk().await != "0" {}
            return;
        }
        let content = self.bytes(self.length).await;
        if !content.is_empty() {
            self.transcript.push(comparable(&content));
        }
    }

    /// Reads one chunk, and returns its size as the server has spelled it.
    pub async fn chunk(&mut self) -> String {
        let size = self.line().await;
        let length = usize::from_str_radix(&size, 16).expect("a chunk begins with its size");
        if length == 0 {
            self.transcript.push(LAST_CHUNK.to_owned());
            // Trailers have the form of headers.
            self.head().await;
        } else {
            let content = self.bytes(Some(length)).await;
            assert_eq!(self.line().await, "", "a chunk ends after its size");
            self.transcript.push(CHUNK.to_owned());
            self.transcript.push(comparable(&content));
        }
        size
    }

    /// Records whether the connection is still usable.
    pub async fn reuse(&mut self) {
        let request = b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n";
        let mut status = String::new();
        let exchange = async {
            self.stream.write_all(request).await?;
            self.stream.read_line(&mut status).await
        };
        let outcome = match timeout(PATIENCE, exchange).await.unwrap() {
            // The request may cause a reset if the server has closed the connection.
            Ok(0) | Err(_) => CLOSED,
            Ok(_) if status == "HTTP/1.1 200 OK\r\n" => OPEN,
            Ok(_) => panic!("{status:?} follows {:#?}", self.transcript),
        };
        self.transcript.push(outcome.to_owned());
    }

    /// Reads a line, and removes its CRLF.
    async fn line(&mut self) -> String {
        let mut line = String::new();
        let read = timeout(PATIENCE, self.stream.read_line(&mut line)).await;
        match (&read, line.strip_suffix("\r\n")) {
            (Ok(Ok(_)), Some(line)) => line.to_owned(),
            _ => panic!("{read:?} with {line:?} after {:#?}", self.transcript),
        }
    }

    /// Without a length, reads until the server closes the connection.
    async fn bytes(&mut self, length: Option<usize>) -> Vec<u8> {
        let mut content = Vec::new();
        let limit = length.map_or(u64::MAX, |length| length as u64);
        let mut limited = (&mut self.stream).take(limit);
        let read = timeout(PATIENCE, limited.read_to_end(&mut content)).await;
        read.expect("the body ends").unwrap();
        assert!(length.is_none_or(|length| length == content.len()));
        content
    }
}

fn comparable(content: &[u8]) -> String {
    // Go's protobuf library puts a space after commas in some builds, on purpose.
    let mut text = String::from_utf8_lossy(content).replace(", ", ",");
    for key in HIDDEN_KEYS {
        text = hide_values(&text, key);
    }
    without_older_error_keys(&text).unwrap_or(text)
}

fn hide_values(text: &str, key: &str) -> String {
    let opening = format!("\"{key}\":\"");
    let mut parts = text.split(&opening);
    let mut hidden = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|character| character != '"');
        hidden += &format!("{opening}*{rest}");
    }
    hidden
}

/// stele's errors also have the keys of etcd 3.5. Returns `None` if the text is not one error.
fn without_older_error_keys(text: &str) -> Option<String> {
    let mut document: Value = serde_json::from_str(text).ok()?;
    if let Some(in_stream) = document.get_mut("error")?.as_object_mut() {
        for key in ["grpc_code", "http_code", "http_status"] {
            in_stream.remove(key);
        }
    } else {
        document.as_object_mut()?.remove("error");
    }
    let newline = &text[text.trim_end().len()..];
    Some(format!("{document}{newline}"))
}
