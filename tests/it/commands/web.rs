//! Script commands for the JSON gateway and other HTTP paths. The lines below a command are its
//! body or message.
//!
//! JSON is printed without white space and with sorted keys. Values that the server chooses are
//! replaced by names, as in the `show` module. Errors show only the JSON keys that etcd 3.7 sends.
//! The option `fields` prints only field names, and `cors` adds the CORS headers.

use std::io;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use http::HeaderMap;
use serde_json::{Map, Value};
use stele::proto::client::etcdserverpb::ResponseHeader;
use tokio::time::timeout;

use crate::script::Line;
use crate::session::Session;
use crate::show::{Names, labelled};
use crate::socket::{Frame, Socket};
use crate::support::web::{Lines, Web, fetch};
use crate::words::{Arguments, Word};

/// A response or line that takes longer than this is reported as missing.
const TIME_LIMIT: Duration = Duration::from_secs(15);

/// A response that is read incrementally.
pub(crate) enum WebStream {
    Lines(Lines),
    Socket(Socket),
}

impl Session {
    pub(crate) async fn web(
        &mut self,
        verb: &str,
        given: &mut Arguments,
        line: &Line,
    ) -> Result<Vec<String>> {
        let address = self.target.address();
        let (method, name) = match verb {
            "request" => (given.text()?, String::new()),
            "follow" | "socket" => ("POST".to_owned(), given.text()?),
            _ => ("POST".to_owned(), String::new()),
        };
        let path = given.text()?;
        if verb == "http" {
            let (status, text) = in_time(fetch(&address, "GET", &path)).await?;
            let lines = labelled(" ", text.lines().map(str::to_owned));
            return Ok([vec![status.to_string()], lines].concat());
        }
        let mut headers = Vec::new();
        while let Some(word) = given.next() {
            let header = word.text()?.split_once(':');
            let (name, value) = header.context("expected NAME:VALUE")?;
            headers.push((name.to_owned(), value.to_owned()));
        }
        if verb == "socket" {
            let header = |(name, value): &(String, String)| format!("{name}: {value}\r\n");
            let headers: String = headers.iter().map(header).collect();
            let socket = in_time(Socket::open(&address, &path, &headers)).await?;
            let printed = handshake(&socket.head);
            self.web_streams.insert(name, WebStream::Socket(socket));
            return Ok(printed);
        }
        let mut web = Web::connect(&address).await?;
        let response = in_time(web.send(&method, &path, &headers, body(line))).await?;
        let (head, mut lines) = response.map(Lines::new).into_parts();
        let mut printed = vec![head.status.as_u16().to_string()];
        if verb == "follow" && head.status.is_success() {
            self.web_streams.insert(name, WebStream::Lines(lines));
            return Ok(printed);
        }
        if given.flag("cors") {
            printed.extend(cors_headers(&head.headers));
        }
        let fields = given.flag("fields");
        while let Some(text) = in_time(lines.next()).await? {
            if !text.is_empty() {
                printed.push(format!("  {}", document(&text, fields, &mut self.names)));
            }
        }
        // Text that is not JSON differs between servers, so each such line became a placeholder.
        // Merge consecutive placeholders, because the number of lines differs too.
        printed.dedup_by(|next, before| next == before && next.ends_with(OWN_WORDS));
        Ok(printed)
    }
}

/// The lines below a command, without their indentation.
fn body(line: &Line) -> String {
    let mut text = String::new();
    for child in &line.children {
        text += &child.text;
        text.push('\n');
        text += &body(child);
    }
    text
}

fn cors_headers(headers: &HeaderMap) -> Vec<String> {
    let mut lines: Vec<String> = headers
        .iter()
        .filter(|(name, _)| name.as_str().starts_with("access-control-"))
        .map(|(name, value)| format!("  {name}: {}", String::from_utf8_lossy(value.as_bytes())))
        .collect();
    lines.sort();
    lines
}

/// Prints the status and the chosen protocol of a WebSocket handshake.
fn handshake(head: &str) -> Vec<String> {
    let mut printed = vec![head.split(' ').nth(1).unwrap_or("no status").to_owned()];
    let is_protocol = |line: &&str| line.starts_with("sec-websocket-protocol:");
    let protocol = head.lines().find(is_protocol);
    printed.extend(protocol.map(|line| format!("  {line}")));
    printed
}

impl WebStream {
    /// Runs a command on an open stream.
    pub(crate) async fn run(
        &mut self,
        words: &[Word],
        line: &Line,
        names: &mut Names,
    ) -> Result<Vec<String>> {
        let mut given = Arguments::new(words, &[]);
        let most = match (given.need()?.text()?, &mut *self) {
            ("next", _) => given.need()?.number()?,
            ("end", _) => i64::MAX,
            ("send", WebStream::Socket(socket)) => {
                in_time(socket.send(body(line).trim_end())).await?;
                return Ok(Vec::new());
            }
            (other, _) => bail!("no such command of this stream: {other}"),
        };
        given.done()?;
        let mut printed = Vec::new();
        for _ in 0..most {
            match in_time(self.next()).await? {
                Some(text) => printed.push(document(text.as_bytes(), false, names)),
                None => {
                    printed.push("end".to_owned());
                    break;
                }
            }
        }
        Ok(printed)
    }

    async fn next(&mut self) -> io::Result<Option<String>> {
        match self {
            WebStream::Lines(lines) => {
                let line = lines.next().await?;
                Ok(line.map(|line| String::from_utf8_lossy(&line).into_owned()))
            }
            WebStream::Socket(socket) => match socket.receive().await {
                Ok(Frame::Text(text)) => Ok(Some(text)),
                Ok(Frame::Close(_)) => Ok(None),
                Ok(other) => Ok(Some(format!("{other:?}"))),
                // etcd closes the connection without a close frame.
                Err(error) => match error.kind() {
                    io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => Ok(None),
                    _ => Err(error),
                },
            },
        }
    }
}

async fn in_time<T>(work: impl Future<Output = io::Result<T>>) -> Result<T> {
    Ok(timeout(TIME_LIMIT, work).await??)
}

const OWN_WORDS: &str = "(in words of its own)";

/// Formats a JSON document for printing.
fn document(text: &[u8], fields: bool, names: &mut Names) -> String {
    match serde_json::from_slice(text) {
        Ok(Value::Object(object)) if fields => {
            let names: Vec<&str> = object.keys().map(String::as_str).collect();
            names.join(" ")
        }
        Ok(value) => named(value, names).to_string(),
        Err(_) => OWN_WORDS.to_owned(),
    }
}

/// Substitutes names for the values that the server chose.
fn named(value: Value, names: &mut Names) -> Value {
    match value {
        Value::Array(values) => values
            .into_iter()
            .map(|value| named(value, names))
            .collect(),
        Value::Object(object) if object.contains_key("cluster_id") => header(&object, names),
        Value::Object(object) => {
            let object = with_full_time(without_old_keys(object));
            let fields = object.into_iter();
            let fields = fields.map(|(name, value)| {
                let value = match (name.as_str(), value) {
                    ("ID" | "memberID", Value::String(id)) => id_named(&id, names).into(),
                    // Go's protobuf library writes a normal or a non-breaking space here, depending
                    // on a hash of the binary.
                    ("message", Value::String(text)) => {
                        text.replace("proto:\u{a0}", "proto: ").into()
                    }
                    (_, value) => named(value, names),
                };
                (name, value)
            });
            fields.collect::<Map<_, _>>().into()
        }
        other => other,
    }
}

fn header(object: &Map<String, Value>, names: &mut Names) -> Value {
    let number = |name: &str| {
        let text = object.get(name).and_then(Value::as_str);
        text.and_then(|text| text.parse::<u64>().ok()).unwrap_or(0)
    };
    let header = ResponseHeader {
        cluster_id: number("cluster_id"),
        member_id: number("member_id"),
        revision: number("revision").cast_signed(),
        raft_term: number("raft_term"),
    };
    names.header(Some(header)).into()
}

fn id_named(id: &str, names: &Names) -> String {
    let as_lease = id.parse().map(|id| names.lease(id));
    let as_member = id.parse().map(|id| names.member(id));
    match (as_lease, as_member) {
        (Ok(lease), _) if lease != id => lease,
        (_, Ok(member)) => member,
        _ => id.to_owned(),
    }
}

/// Prints a remaining TTL as "full" if it is within two seconds of the granted TTL. This tolerance
/// keeps the output the same if the previous command was slow.
fn with_full_time(mut object: Map<String, Value>) -> Map<String, Value> {
    let seconds = |name| object.get(name)?.as_str()?.parse::<i64>().ok();
    if let (Some(left), Some(granted)) = (seconds("TTL"), seconds("grantedTTL"))
        && (granted - 2..=granted).contains(&left)
    {
        object.insert("TTL".to_owned(), "full".into());
    }
    object
}

/// Removes the JSON keys that stele adds to errors for clients of older etcd releases. These are
/// `error` (a copy of `message`) and, in streams, `grpc_code` and the HTTP status.
fn without_old_keys(mut object: Map<String, Value>) -> Map<String, Value> {
    if object.contains_key("code") {
        if object.get("error") == object.get("message") {
            object.remove("error");
        }
        if object.get("grpc_code") == object.get("code") {
            for name in ["grpc_code", "http_code", "http_status"] {
                object.remove(name);
            }
        }
    }
    object
}
