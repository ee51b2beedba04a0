//! Script commands for the JSON gateway and other HTTP paths. The lines below a command are its
//! body or message.
//!
//! ```text
//! post PATH [NAME:VALUE ...] [fields]     prints the status and the answer
//! request METHOD PATH [NAME:VALUE ...] [cors]      the same with any method
//! follow NAME PATH [NAME:VALUE ...]       opens a streamed response
//! socket NAME PATH [NAME:VALUE ...]       a WebSocket
//! NAME send              a message of a WebSocket
//! NAME next N            prints the next N lines, or messages
//! NAME end               prints the rest of the stream
//! ```
//!
//! JSON is printed without white space and with sorted keys. Values that the server chooses are
//! named as in `show`. Errors show only the keys that etcd 3.7 has. `fields` prints only field
//! names, and `cors` adds the CORS headers.

use std::io;
use std::time::Duration;

use serde_json::{Map, Value};
use stele::proto::client::etcdserverpb::ResponseHeader;
use tokio::time::timeout;

use crate::http_client::{Lines, Web};
use crate::script::{Line, ScriptError};
use crate::show::Names;
use crate::socket::{Frame, Socket};
use crate::words::{Arguments, Word};

/// A response or line that takes longer is reported as missing.
const TIME_LIMIT: Duration = Duration::from_secs(15);

/// A response that is read incrementally.
pub(crate) enum WebStream {
    Lines(Lines),
    Socket(Socket),
}

/// The stream that a command has opened, with its name.
pub(crate) type Opened = Option<(String, WebStream)>;

/// The parsed arguments of a command.
struct WebOptions {
    path: String,
    headers: Vec<(String, String)>,
    /// Print field names without their values.
    fields: bool,
    cors: bool,
}

impl WebOptions {
    fn read(given: &mut Arguments) -> Result<WebOptions, ScriptError> {
        let path = given.need("path")?.text()?.to_owned();
        let mut headers = Vec::new();
        while let Some(word) = given.next() {
            let header = word.text()?.split_once(':');
            let (name, value) =
                header.ok_or_else(|| ScriptError::new("headers are given as NAME:VALUE"))?;
            headers.push((name.to_owned(), value.to_owned()));
        }
        Ok(WebOptions {
            path,
            headers,
            fields: given.flag("fields"),
            cors: given.flag("cors"),
        })
    }
}

/// Runs one command. Returns `None` if the command is not from this file.
pub(crate) async fn run(
    address: &str,
    words: &[Word],
    line: &Line,
    names: &mut Names,
) -> Result<Option<(Vec<String>, Opened)>, ScriptError> {
    let mut given = Arguments::new(&words[1..], &["fields", "cors"]);
    let verb = words[0].text()?;
    let method = match verb {
        "post" => "POST".to_owned(),
        "request" => given.need("method")?.text()?.to_owned(),
        "follow" | "socket" => {
            let name = given.need("name")?.text()?.to_owned();
            let wanted = WebOptions::read(&mut given)?;
            given.done()?;
            let (printed, opened) = match verb {
                "follow" => follow(address, &wanted, body(line), names).await?,
                _ => open_socket(address, &wanted).await?,
            };
            return Ok(Some((printed, opened.map(|exchange| (name, exchange)))));
        }
        _ => return Ok(None),
    };
    let wanted = WebOptions::read(&mut given)?;
    given.done()?;
    let printed = exchange(address, &method, &wanted, body(line), names).await?;
    Ok(Some((printed, None)))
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

async fn exchange(
    address: &str,
    method: &str,
    wanted: &WebOptions,
    body: String,
    names: &mut Names,
) -> Result<Vec<String>, ScriptError> {
    let answering = async {
        let mut web = Web::connect(address).await?;
        let response = web
            .send(method, &wanted.path, &wanted.headers, body)
            .await?;
        let (head, body) = response.into_parts();
        let (mut lines, mut texts) = (Lines::new(body), Vec::new());
        while let Some(text) = lines.next().await? {
            texts.push(text);
        }
        Ok::<_, io::Error>((head, texts))
    };
    let (head, texts) = in_time(answering).await?;
    let mut printed = vec![head.status.as_u16().to_string()];
    if wanted.cors {
        let mut headers: Vec<String> = head
            .headers
            .iter()
            .filter(|(name, _)| name.as_str().starts_with("access-control-"))
            .map(|(name, value)| format!("  {name}: {}", String::from_utf8_lossy(value.as_bytes())))
            .collect();
        headers.sort();
        printed.extend(headers);
    }
    let shown = texts.iter().filter(|text| !text.is_empty());
    printed.extend(shown.map(|text| format!("  {}", document(text, wanted.fields, names))));
    // Text that is not JSON may differ between servers.
    printed.dedup_by(|next, before| next == before && next.ends_with(OWN_WORDS));
    Ok(printed)
}

/// Sends a request and leaves the response open. An immediate failure is printed.
async fn follow(
    address: &str,
    wanted: &WebOptions,
    body: String,
    names: &mut Names,
) -> Result<(Vec<String>, Option<WebStream>), ScriptError> {
    let answering = async {
        let mut web = Web::connect(address).await?;
        web.send("POST", &wanted.path, &wanted.headers, body).await
    };
    let response = in_time(answering).await?;
    let status = response.status();
    let mut lines = Lines::new(response.into_body());
    let mut printed = vec![status.as_u16().to_string()];
    if !status.is_success() {
        while let Some(text) = in_time(lines.next()).await? {
            printed.push(format!("  {}", document(&text, false, names)));
        }
        return Ok((printed, None));
    }
    Ok((printed, Some(WebStream::Lines(lines))))
}

async fn open_socket(
    address: &str,
    wanted: &WebOptions,
) -> Result<(Vec<String>, Option<WebStream>), ScriptError> {
    let headers = wanted.headers.iter();
    let headers: String = headers
        .map(|(name, value)| format!("{name}: {value}\r\n"))
        .collect();
    let socket = in_time(Socket::open(address, &wanted.path, &headers)).await?;
    let status = socket.head.split(' ').nth(1).unwrap_or("no status");
    let mut printed = vec![status.to_owned()];
    let protocol = socket
        .head
        .lines()
        .find(|line| line.starts_with("sec-websocket-protocol:"));
    printed.extend(protocol.map(|line| format!("  {line}")));
    let is_open = status == "101";
    Ok((printed, is_open.then_some(WebStream::Socket(socket))))
}

impl WebStream {
    /// Runs a command on an open stream.
    pub(crate) async fn run(
        &mut self,
        words: &[Word],
        line: &Line,
        names: &mut Names,
    ) -> Result<Vec<String>, ScriptError> {
        let mut given = Arguments::new(&words[1..], &[]);
        let most = match (given.need("next, end or send")?.text()?, &mut *self) {
            ("next", _) => given.need("how many")?.number()?,
            ("end", _) => i64::MAX,
            ("send", WebStream::Socket(socket)) => {
                in_time(socket.send(body(line).trim_end())).await?;
                return Ok(Vec::new());
            }
            (other, _) => return Err(ScriptError::new(format!("nothing can {other} here"))),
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

async fn in_time<T>(work: impl Future<Output = io::Result<T>>) -> Result<T, ScriptError> {
    match timeout(TIME_LIMIT, work).await {
        Ok(done) => done.map_err(|error| ScriptError::new(format!("http: {error}"))),
        Err(_) => Err(ScriptError::new("no answer came")),
    }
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

/// Replaces the values that the server chose by names.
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
                    // Go's protobuf picks one of two spaces by a hash of the binary.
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
    names.header(Some(&header)).into()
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

/// Rounds the remaining TTL up as `show` does, since the previous command may have been slow.
fn with_full_time(mut object: Map<String, Value>) -> Map<String, Value> {
    let seconds = |name| object.get(name)?.as_str()?.parse::<i64>().ok();
    if let (Some(left), Some(granted)) = (seconds("TTL"), seconds("grantedTTL"))
        && (granted - 2..=granted).contains(&left)
    {
        object.insert("TTL".to_owned(), "full".into());
    }
    object
}

/// Removes the error keys that we add for clients of older releases: `error` if it equals
/// `message`, and the HTTP status in streams.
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
