//! A gRPC client that writes its own HTTP/2 frames, and keeps a transcript of the server's.

use std::time::Duration;

use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tower::ServiceExt as _;

use super::transcript::{StreamProgress, Transcript};
use crate::frames;
use crate::support::client::{Rpc, certified};
use crate::support::wait::PATIENCE;

/// No answer fills this window.
const WIDE_WINDOW: u32 = 1 << 30;

/// How long a client listens to a stream that may rightly stay silent.
const LISTENING: Duration = Duration::from_secs(1);

trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Socket for T {}

pub struct Connection {
    socket: Box<dyn Socket>,
    input: Vec<u8>,
    /// Frames are written together when the client next waits, so that the server finds them in
    /// one read.
    output: Vec<u8>,
    /// The stream that was opened last.
    id: u32,
    is_closed: bool,
    transcript: Transcript,
}

impl Connection {
    /// Connects, and waits until the server has confirmed the client's settings.
    pub async fn to(url: &str) -> Connection {
        let (scheme, address) = url.split_once("://").unwrap();
        let socket: Box<dyn Socket> = if scheme == "https" {
            let connector = certified::connector(address.to_owned(), "ann");
            let stream = connector.oneshot(http::Uri::default()).await.unwrap();
            Box::new(stream.into_inner())
        } else {
            Box::new(TcpStream::connect(address).await.unwrap())
        };

        let mut connection = Connection {
            socket,
            input: Vec::new(),
            output: stele::internals::h2::PREFACE.to_vec(),
            id: 0,
            is_closed: false,
            transcript: Transcript::default(),
        };
        connection.set_window(WIDE_WINDOW);
        connection.write(&frames::window_update(0, WIDE_WINDOW));
        connection.until_acknowledged().await;
        connection
    }

    pub fn write(&mut self, frames: &[u8]) {
        self.output.extend(frames);
    }

    pub fn set_window(&mut self, bytes: u32) {
        self.write(&frames::setting(frames::INITIAL_WINDOW_SIZE, bytes));
    }

    /// Opens a stream with gRPC's headers. `fields` replace those of the same name.
    pub fn open(&mut self, path: &str, fields: &[(&str, &str)]) {
        self.write_headers(path, fields, 0);
    }

    /// Like [`Connection::open`], but the headers also end the client's side.
    pub fn open_and_close(&mut self, path: &str, fields: &[(&str, &str)]) {
        self.write_headers(path, fields, frames::END_STREAM);
    }

    pub fn send(&mut self, message: &impl Message) {
        self.send_data(&with_prefix(0, &message.encode_to_vec()), 0);
    }

    pub fn send_last(&mut self, message: &impl Message) {
        let data = with_prefix(0, &message.encode_to_vec());
        self.send_data(&data, frames::END_STREAM);
    }

    pub fn send_data(&mut self, data: &[u8], flags: u8) {
        frames::write(&mut self.output, frames::DATA, flags, self.id, data);
    }

    pub fn cancel(&mut self) {
        self.write(&frames::cancel(self.id));
    }

    /// Makes a call with one request, and waits for its end.
    pub async fn call<R: Rpc>(&mut self, request: &R) {
        self.call_at(R::PATH, &[], request).await;
    }

    pub async fn call_at(&mut self, path: &str, fields: &[(&str, &str)], request: &impl Message) {
        self.open(path, fields);
        self.send_last(request);
        self.until_end().await;
    }

    /// Waits until the last stream has got this many messages in all.
    pub async fn until_messages(&mut self, count: usize) {
        self.until_stream(|stream| stream.messages >= count).await;
    }

    pub async fn until_data(&mut self, bytes: usize) {
        self.until_stream(|stream| stream.data_bytes >= bytes).await;
    }

    pub async fn until_end(&mut self) {
        self.until_stream(|_| false).await;
    }

    pub async fn until_closed(&mut self) {
        self.until(|_| false).await;
    }

    /// Waits a while for any frame of the last stream.
    pub async fn listen(&mut self) {
        let first_frame = self.until_stream(|_| true);
        if timeout(LISTENING, first_frame).await.is_err() {
            self.note("silence");
        }
    }

    pub fn note(&mut self, line: &str) {
        self.transcript.lines.push(line.to_owned());
    }

    pub fn note_settings(&mut self) {
        let settings = self.transcript.settings.clone().unwrap();
        self.note(&settings);
    }

    /// Returns the transcript, with the frames that the server has already decided to send.
    pub async fn finish(mut self) -> Vec<String> {
        self.settle().await;
        self.transcript.lines
    }

    /// Makes a round trip. Empty settings serve for it, because pings are rationed.
    pub async fn settle(&mut self) {
        self.write(&frames::frame(frames::SETTINGS, 0, 0, &[]));
        self.until_acknowledged().await;
    }

    async fn until_acknowledged(&mut self) {
        let before = self.transcript.acknowledged_settings;
        self.until(|transcript| transcript.acknowledged_settings > before)
            .await;
    }

    fn write_headers(&mut self, path: &str, fields: &[(&str, &str)], flags: u8) {
        let mut all = vec![
            (":authority", "localhost"),
            ("content-type", "application/grpc"),
            ("te", "trailers"),
        ];
        all.retain(|(usual, _)| fields.iter().all(|(name, _)| name != usual));
        all.extend(fields);

        self.id = (self.id + 1) | 1;
        self.write(&frames::headers(self.id, flags, &frames::post(path, &all)));
    }

    /// Waits until the last stream meets the condition or has ended.
    async fn until_stream(&mut self, is_met: impl Fn(&StreamProgress) -> bool) {
        let id = self.id;
        self.until(|transcript| {
            let stream = transcript.streams.get(&id);
            stream.is_some_and(|stream| stream.has_ended || is_met(stream))
        })
        .await;
    }

    /// Reads until the transcript meets the condition, or the connection is closed.
    async fn until(&mut self, is_met: impl Fn(&Transcript) -> bool) {
        while !self.is_closed && !is_met(&self.transcript) {
            if timeout(PATIENCE, self.exchange()).await.is_err() {
                panic!("the server is silent after {:#?}", self.transcript.lines);
            }
        }
    }

    async fn exchange(&mut self) {
        // A write fails only if the server has closed the connection, which the read then shows.
        let _ = self.socket.write_all(&self.output).await;
        let _ = self.socket.flush().await;
        self.output.clear();

        if !matches!(self.socket.read_buf(&mut self.input).await, Ok(1..)) {
            self.is_closed = true;
            self.note("the connection is closed");
        }

        let mut rest = &self.input[..];
        while let Some(frame) = frames::read(&mut rest) {
            self.transcript.add(&frame);
            let is_question = frame.flags & frames::ACK == 0;
            let answer = match frame.kind {
                frames::PING if is_question => frame.payload,
                frames::SETTINGS if is_question => &[],
                _ => continue,
            };
            frames::write(&mut self.output, frame.kind, frames::ACK, 0, answer);
        }
        self.input = rest.to_vec();
    }
}

pub fn with_prefix(compression_flag: u8, message: &[u8]) -> Vec<u8> {
    let len = (message.len() as u32).to_be_bytes();
    [&[compression_flag][..], &len, message].concat()
}
