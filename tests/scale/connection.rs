//! A blocking gRPC connection that writes its own HTTP/2 frames.
//!
//! tonic's client costs more CPU time for a call than three members do, so it cannot saturate them.
//! This one calls a single method, and each request must fit into one frame.

use std::collections::VecDeque;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use anyhow::{Result, bail, ensure};
use stele::internals::h2::{Head, HeaderDecoder};

use crate::frames::{self, ACK, END_HEADERS, END_STREAM, Frame};
use crate::support::wait::PATIENCE;

/// The largest window of HTTP/2. No stream here receives more, so only the connection's is renewed.
const STREAM_WINDOW_BYTES: u32 = (1 << 31) - 1;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

const INPUT_BYTES: usize = 1 << 20;

/// The flag and the length in front of a gRPC message.
pub const PREFIX_BYTES: usize = 5;

/// `:method: POST` and `:scheme: http`, then the four fields that the first call has added to the
/// server's HPACK table.
const INDEXED_FIELDS: [u8; 6] = [0x83, 0x86, 0xc1, 0xc0, 0xbf, 0xbe];

pub enum Received<'a> {
    /// A part of a call's response messages, with their prefixes.
    Data(&'a [u8]),
    /// The call has ended with the status OK. Any other status fails [`Connection::exchange`].
    End,
}

pub struct Connection {
    socket: TcpStream,
    input: Vec<u8>,
    input_len: usize,
    state: State,
}

#[derive(Default)]
struct State {
    path: &'static str,
    output: Vec<u8>,
    next_id: u32,
    /// The calls that have not been sent, because the server's window is closed.
    waiting: VecDeque<Call>,
    send_window: usize,
    received_bytes: u32,
    decoder: HeaderDecoder,
    head: Head,
}

struct Call {
    id: u32,
    body: Vec<u8>,
}

impl Connection {
    pub fn open(address: &str, path: &'static str) -> Result<Connection> {
        let socket = TcpStream::connect(address)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(PATIENCE))?;
        socket.set_write_timeout(Some(PATIENCE))?;
        let mut output = frames::greeting(STREAM_WINDOW_BYTES);
        output.extend(frames::window_update(0, CONNECTION_WINDOW_BYTES));
        Ok(Connection {
            socket,
            input: vec![0; INPUT_BYTES],
            input_len: 0,
            state: State {
                path,
                output,
                next_id: 1,
                send_window: frames::DEFAULT_WINDOW as usize,
                ..State::default()
            },
        })
    }

    /// Queues a call with one request, which is the concatenation of `parts`. Returns its stream id.
    pub fn call(&mut self, parts: &[&[u8]]) -> u32 {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        assert!(PREFIX_BYTES + len <= frames::MAX_PAYLOAD_BYTES);
        let mut body = Vec::with_capacity(PREFIX_BYTES + len);
        body.push(0);
        body.extend_from_slice(&(len as u32).to_be_bytes());
        for part in parts {
            body.extend_from_slice(part);
        }
        let id = self.state.next_id;
        self.state.next_id += 2;
        self.state.waiting.push_back(Call { id, body });
        id
    }

    /// Sends the queued calls, waits for input, and passes it to `receive` with its stream id.
    pub fn exchange(
        &mut self,
        mut receive: impl FnMut(u32, Received<'_>) -> Result<()>,
    ) -> Result<()> {
        self.state.write_waiting_calls();
        self.socket.write_all(&self.state.output)?;
        self.state.output.clear();

        let len = self.socket.read(&mut self.input[self.input_len..])?;
        ensure!(len > 0, "the server closed the connection");
        let end = self.input_len + len;
        let mut rest = &self.input[..end];
        while let Some(frame) = frames::read(&mut rest) {
            if let Some(received) = self.state.handle(&frame)? {
                receive(frame.id, received)?;
            }
        }
        self.input_len = rest.len();
        self.input.copy_within(end - self.input_len..end, 0);
        Ok(())
    }
}

impl State {
    fn write_waiting_calls(&mut self) {
        while let Some(call) = self.waiting.pop_front() {
            if call.body.len() > self.send_window {
                self.waiting.push_front(call);
                return;
            }
            self.send_window -= call.body.len();
            let out = &mut self.output;
            if call.id == 1 {
                let fields = [
                    (":authority", "localhost"),
                    ("content-type", "application/grpc"),
                    ("te", "trailers"),
                ];
                let block = frames::post(self.path, &fields);
                frames::write(out, frames::HEADERS, END_HEADERS, call.id, &block);
            } else {
                frames::write(out, frames::HEADERS, END_HEADERS, call.id, &INDEXED_FIELDS);
            }
            frames::write(out, frames::DATA, END_STREAM, call.id, &call.body);
        }
    }

    fn handle<'a>(&mut self, frame: &Frame<'a>) -> Result<Option<Received<'a>>> {
        match frame.kind {
            frames::DATA => {
                self.received_bytes += frame.payload.len() as u32;
                if self.received_bytes > CONNECTION_WINDOW_BYTES / 2 {
                    let update = frames::window_update(0, self.received_bytes);
                    self.output.extend(update);
                    self.received_bytes = 0;
                }
                return Ok(Some(Received::Data(frame.payload)));
            }
            frames::HEADERS => {
                self.decoder.decode(frame.payload, &mut self.head)?;
                if frame.flags & END_STREAM != 0 {
                    self.check_status()?;
                    return Ok(Some(Received::End));
                }
            }
            frames::WINDOW_UPDATE if frame.id == 0 => {
                self.send_window += frames::number(frame.payload) as usize;
            }
            frames::SETTINGS if frame.flags != ACK => {
                frames::write(&mut self.output, frame.kind, ACK, 0, &[]);
            }
            frames::PING if frame.flags != ACK => {
                frames::write(&mut self.output, frame.kind, ACK, 0, frame.payload);
            }
            frames::RST_STREAM | frames::GOAWAY => {
                bail!("the server reset stream {}: {:?}", frame.id, frame.payload);
            }
            _ => {}
        }
        Ok(None)
    }

    fn check_status(&self) -> Result<()> {
        if self.head.get("grpc-status") == Some(b"0") {
            return Ok(());
        }
        let message = self.head.get("grpc-message").unwrap_or_default();
        bail!("a call failed: {}", String::from_utf8_lossy(message))
    }
}
