//! A minimal WebSocket client (RFC 6455) that sends short messages and receives frames.

use std::io;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

pub struct Socket {
    stream: TcpStream,
    /// The status line and headers of the handshake response, in lower case.
    pub head: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Frame {
    Text(String),
    /// Contains the close code, or 0 if there is none.
    Close(u16),
    Other(u8),
}

impl Socket {
    /// Requests an upgrade at `path`. Each extra header must end with CRLF. Check `head` to see
    /// whether the server accepted.
    pub async fn open(address: &str, path: &str, headers: &str) -> io::Result<Socket> {
        let mut stream = TcpStream::connect(address).await?;
        let request = format!(
            "GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: upgrade\r\n\
             upgrade: websocket\r\nsec-websocket-version: 13\r\n\
             sec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n{headers}\r\n"
        );
        stream.write_all(request.as_bytes()).await?;
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await?);
        }
        let head = String::from_utf8_lossy(&head).to_lowercase();
        Ok(Socket { stream, head })
    }

    /// Sends a message of up to 64 KiB.
    pub async fn send(&mut self, text: &str) -> io::Result<()> {
        const TEXT: u8 = 0x81;
        // Clients must mask their frames. An all-zero mask leaves the payload unchanged.
        const MASKED: u8 = 0x80;
        const LONG: u8 = 126;
        let len = u16::try_from(text.len()).map_err(io::Error::other)?;
        let mut frame = vec![TEXT];
        match u8::try_from(len) {
            Ok(len) if len < LONG => frame.push(MASKED | len),
            _ => {
                frame.push(MASKED | LONG);
                frame.extend(len.to_be_bytes());
            }
        }
        frame.extend([0; 4]);
        frame.extend_from_slice(text.as_bytes());
        self.stream.write_all(&frame).await
    }

    pub async fn receive(&mut self) -> io::Result<Frame> {
        let kind = self.stream.read_u8().await? & 0x0f;
        let len = match self.stream.read_u8().await? {
            126 => u64::from(self.stream.read_u16().await?),
            127 => self.stream.read_u64().await?,
            len => len.into(),
        };
        let mut payload = vec![0; usize::try_from(len).map_err(io::Error::other)?];
        self.stream.read_exact(&mut payload).await?;
        Ok(match kind {
            1 => Frame::Text(String::from_utf8(payload).map_err(io::Error::other)?),
            8 => Frame::Close(
                payload
                    .first_chunk()
                    .map_or(0, |code| u16::from_be_bytes(*code)),
            ),
            other => Frame::Other(other),
        })
    }
}
