//! An HTTP/1.1 client for the JSON gateway. Responses can be read whole or line by line.

use std::io;

use bytes::{Bytes, BytesMut};
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

/// One connection, which sends requests sequentially.
pub struct Web {
    sender: SendRequest<Full<Bytes>>,
    address: String,
}

impl Web {
    pub async fn connect(address: &str) -> io::Result<Web> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let (sender, connection) = handshake(TokioIo::new(stream))
            .await
            .map_err(io::Error::other)?;
        // Connection errors also fail the requests, so the task's result is not needed.
        tokio::spawn(connection);
        Ok(Web {
            sender,
            address: address.to_owned(),
        })
    }

    pub async fn send(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(String, String)],
        body: impl Into<Bytes>,
    ) -> io::Result<Response<Incoming>> {
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(name, value);
        }
        if !headers
            .iter()
            .any(|(name, _)| name.eq_ignore_ascii_case("host"))
        {
            request = request.header("host", &self.address);
        }
        let request = request.body(Full::new(body.into()));
        let request = request.map_err(io::Error::other)?;
        self.sender.ready().await.map_err(io::Error::other)?;
        self.sender
            .send_request(request)
            .await
            .map_err(io::Error::other)
    }
}

/// Reads a response body line by line.
pub struct Lines {
    body: Incoming,
    pending: BytesMut,
}

impl Lines {
    pub fn new(body: Incoming) -> Lines {
        Lines {
            body,
            pending: BytesMut::new(),
        }
    }

    /// The next line without its newline, or `None` at the end of the body.
    pub async fn next(&mut self) -> io::Result<Option<Bytes>> {
        loop {
            if let Some(end) = self.pending.iter().position(|byte| *byte == b'\n') {
                let line = self.pending.split_to(end + 1).freeze();
                return Ok(Some(line.slice(..end)));
            }
            match self.body.frame().await {
                Some(frame) => {
                    if let Ok(data) = frame.map_err(io::Error::other)?.into_data() {
                        self.pending.extend_from_slice(&data);
                    }
                }
                None if self.pending.is_empty() => return Ok(None),
                None => return Ok(Some(self.pending.split().freeze())),
            }
        }
    }
}

/// Sends a request without a body on a new connection. Returns the status code and the body.
pub async fn fetch(address: &str, method: &str, path: &str) -> io::Result<(u16, String)> {
    let mut web = Web::connect(address).await?;
    let (head, body) = web.send(method, path, &[], "").await?.into_parts();
    let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
    Ok((head.status.as_u16(), String::from_utf8_lossy(&body).into()))
}

/// The value of one series, which is named with its labels.
pub async fn metric(address: &str, name: &str) -> io::Result<f64> {
    let (_, page) = fetch(address, "GET", "/metrics").await?;
    let value = page
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    let value = value.ok_or_else(|| io::Error::other(format!("there is no metric {name}")))?;
    value.parse().map_err(io::Error::other)
}
