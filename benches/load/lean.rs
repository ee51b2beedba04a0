//! A gRPC client for small unary calls. It writes the HTTP/2 frames itself.
//!
//! For a get, tonic's client uses several times as much CPU as stele does, so the benchmark would
//! mostly measure the client. Like grpc-go, this client uses HPACK indexing for its header fields
//! and writes all waiting requests at once. A request must fit into one frame.

use std::io;

use bytes::{Buf as _, Bytes};
use foldhash::HashMap;
use prost::Message;
use stele::internals::h2::{Head, HeaderDecoder};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};

use crate::frames::{self, ACK, END_HEADERS, END_STREAM, Frame};

const WINDOW_BYTES: u32 = 16 << 20;
/// The flag and the length in front of a gRPC message.
const PREFIX_BYTES: usize = 5;

/// One connection. Clones share it.
#[derive(Clone)]
pub struct LeanClient(mpsc::Sender<LeanCall>);

struct LeanCall {
    path: &'static str,
    body: Vec<u8>,
    response: oneshot::Sender<Result<Bytes, String>>,
}

impl LeanClient {
    pub fn connect(address: String) -> Self {
        let (sender, calls) = mpsc::channel(1024);
        let connection = LeanConnection {
            out: [
                frames::greeting(WINDOW_BYTES),
                frames::window_update(0, WINDOW_BYTES),
            ]
            .concat(),
            next_id: 1,
            send_window: frames::DEFAULT_WINDOW as usize,
            ..LeanConnection::default()
        };
        let work = async move {
            let socket = TcpStream::connect(address).await?;
            socket.set_nodelay(true)?;
            connection.run(socket, calls).await
        };
        tokio::spawn(async { work.await.expect("the connection works") });
        LeanClient(sender)
    }

    /// Makes a unary call. Returns the response, or the server's error message.
    pub async fn call<A: Message + Default>(
        &self,
        path: &'static str,
        request: impl Message,
    ) -> Result<A, String> {
        let (response, received) = oneshot::channel();
        let call = LeanCall {
            path,
            body: with_prefix(&request),
            response,
        };
        self.0.send(call).await.expect("the connection is open");
        let mut body = received.await.expect("the connection is open")?;
        body.advance(PREFIX_BYTES);
        Ok(A::decode(body).expect("a response decodes"))
    }
}

/// Encodes a message as gRPC sends it.
fn with_prefix(message: &impl Message) -> Vec<u8> {
    let len = message.encoded_len();
    let mut body = Vec::with_capacity(PREFIX_BYTES + len);
    body.push(0);
    body.extend((len as u32).to_be_bytes());
    message.encode_raw(&mut body);
    body
}

#[derive(Default)]
struct LeanConnection {
    out: Vec<u8>,
    next_id: u32,
    send_window: usize,
    received_bytes: u32,
    /// The values in the server's HPACK table, newest first. The table never fills up, so no value
    /// is evicted.
    table: Vec<String>,
    decoder: HeaderDecoder,
    head: Head,
    /// The calls in flight, by stream id. Their `body` field is reused to collect the response.
    open: HashMap<u32, LeanCall>,
}

impl LeanConnection {
    async fn run(
        mut self,
        mut socket: TcpStream,
        mut calls: mpsc::Receiver<LeanCall>,
    ) -> io::Result<()> {
        let mut input = Vec::with_capacity(256 << 10);
        let mut batch = Vec::new();
        loop {
            socket.write_all(&self.out).await?;
            self.out.clear();
            tokio::select! {
                count = calls.recv_many(&mut batch, 1024) => if count == 0 {
                    return Ok(());
                },
                len = socket.read_buf(&mut input) => if len? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                },
            }
            let mut rest = &input[..];
            let open_before = self.open.len();
            while let Some(frame) = frames::read(&mut rest) {
                self.receive(&frame);
            }
            input.drain(..input.len() - rest.len());
            if open_before - self.open.len() > 1 {
                // Several clients have just received a response. Yield, so that they can queue
                // their next requests.
                tokio::task::yield_now().await;
            }
            let fitting = batch
                .iter()
                .take_while(|call| self.reserve(call.body.len()))
                .count();
            batch.drain(..fitting).for_each(|call| self.send(call));
        }
    }

    fn reserve(&mut self, len: usize) -> bool {
        let rest = self.send_window.checked_sub(len);
        self.send_window = rest.unwrap_or(self.send_window);
        rest.is_some()
    }

    fn send(&mut self, mut call: LeanCall) {
        let fields = [
            (":path", call.path),
            (":authority", "localhost"),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
        ];
        // These bytes select `:method: POST` and `:scheme: http` from HPACK's static table.
        let mut block = vec![0x83, 0x86];
        for (name, value) in fields {
            if let Some(age) = self.table.iter().position(|known| known == value) {
                block.push(0xbe + age as u8);
            } else {
                block.extend(frames::literal(name, value));
                self.table.insert(0, value.to_owned());
            }
        }
        frames::write(
            &mut self.out,
            frames::HEADERS,
            END_HEADERS,
            self.next_id,
            &block,
        );
        frames::write(
            &mut self.out,
            frames::DATA,
            END_STREAM,
            self.next_id,
            &call.body,
        );
        call.body.clear();
        self.open.insert(self.next_id, call);
        self.next_id += 2;
    }

    fn receive(&mut self, frame: &Frame<'_>) {
        match frame.kind {
            frames::DATA => {
                let call = self.open.get_mut(&frame.id).expect("the stream is open");
                call.body.extend(frame.payload);
                self.received_bytes += frame.payload.len() as u32;
                if self.received_bytes > WINDOW_BYTES / 2 {
                    self.out.extend(frames::window_update(
                        0,
                        std::mem::take(&mut self.received_bytes),
                    ));
                }
            }
            frames::HEADERS => {
                self.decoder
                    .decode(frame.payload, &mut self.head)
                    .expect("header fields decode");
                if frame.flags & END_STREAM != 0 {
                    let call = self.open.remove(&frame.id).expect("the stream is open");
                    let field = |name| self.head.get(name).unwrap_or_default();
                    // Fails only if the run is being stopped.
                    let _ = call.response.send(match field("grpc-status") {
                        b"0" => Ok(call.body.into()),
                        _ => {
                            Err(String::from_utf8_lossy(field("grpc-message")).replace("%20", " "))
                        }
                    });
                }
            }
            frames::WINDOW_UPDATE if frame.id == 0 => {
                self.send_window += frames::number(frame.payload) as usize;
            }
            frames::SETTINGS if frame.flags != ACK => {
                frames::write(&mut self.out, frame.kind, ACK, 0, &[]);
            }
            frames::PING => frames::write(&mut self.out, frame.kind, ACK, 0, frame.payload),
            frames::RST_STREAM => assert!(!self.open.contains_key(&frame.id), "a call was reset"),
            _ => {}
        }
    }
}
