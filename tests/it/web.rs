//! The JSON gateway, and HTTP besides it, as a script speaks them. The lines
//! below a command are the body, or the message, as they stand.
//!
//! ```text
//! post PATH [NAME:VALUE ...] [fields]     prints the status and the answer
//! request METHOD PATH [NAME:VALUE ...] [cors]      the same with any method
//! follow NAME PATH [NAME:VALUE ...]       an answer that is read as it comes
//! socket NAME PATH [NAME:VALUE ...]       a WebSocket
//! NAME send              a message of a WebSocket
//! NAME next N            prints the next N lines, or messages
//! NAME end               prints what comes until the end
//! ```
//!
//! Answers are printed as documents: without white space, names in order. What a
//! server chooses for itself is named as in `show`; `fields` leaves no more than
//! the names of what is there. Of errors only the keys are printed that etcd 3.7
//! has. With `cors` the headers for browsers are printed too.

use std::io;
use std::time::Duration;

use serde_json::{Map, Value};
use stele::proto::client::etcdserverpb::ResponseHeader;
use tokio::time::timeout;

use crate::http_client::{Lines, Web};
use crate::script::{Line, Mistake};
use crate::show::Names;
use crate::socket::{Frame, Socket};
use crate::words::{Arguments, Word};

/// An answer, or a line of one, that does not come within this time is missing.
const PATIENCE: Duration = Duration::from_secs(15);

/// An answer that is not read whole.
pub(crate) enum Exchange {
    Lines(Lines),
    Socket(Socket),
}

/// What a command has opened, under the name it is to have.
pub(crate) type Opened = Option<(String, Exchange)>;

/// What the words of a command say.
struct Wanted {
    path: String,
    headers: Vec<(String, String)>,
    /// Print the names of fields and not what is in them.
    fields: bool,
    cors: bool,
}

impl Wanted {
    fn read(given: &mut Arguments) -> Result<Wanted, Mistake> {
        let path = given.need("path")?.text()?.to_owned();
        let mut headers = Vec::new();
        while let Some(word) = given.next() {
            let header = word.text()?.split_once(':');
            let (name, value) =
                header.ok_or_else(|| Mistake::new("headers are given as NAME:VALUE"))?;
            headers.push((name.to_owned(), value.to_owned()));
        }
        Ok(Wanted {
            path,
            headers,
            fields: given.flag("fields"),
            cors: given.flag("cors"),
        })
    }
}

/// Runs a command of this file; none if it is one of another.
pub(crate) async fn run(
    address: &str,
    words: &[Word],
    line: &Line,
    names: &mut Names,
) -> Result<Option<(Vec<String>, Opened)>, Mistake> {
    let mut given = Arguments::new(&words[1..], &["fields", "cors"]);
    let verb = words[0].text()?;
    let method = match verb {
        "post" => "POST".to_owned(),
        "request" => given.need("method")?.text()?.to_owned(),
        "follow" | "socket" => {
            let name = given.need("name")?.text()?.to_owned();
            let wanted = Wanted::read(&mut given)?;
            given.done()?;
            let (printed, opened) = match verb {
                "follow" => follow(address, &wanted, body(line), names).await?,
                _ => open_socket(address, &wanted).await?,
            };
            return Ok(Some((printed, opened.map(|exchange| (name, exchange)))));
        }
        _ => return Ok(None),
    };
    let wanted = Wanted::read(&mut given)?;
    given.done()?;
    let printed = exchange(address, &method, &wanted, body(line), names).await?;
    Ok(Some((printed, None)))
}

/// The lines below a command, as they stand but for their indentation.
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
    wanted: &Wanted,
    body: String,
    names: &mut Names,
) -> Result<Vec<String>, Mistake> {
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
    // A text that is none of JSON is the server's own.
    printed.dedup_by(|next, before| next == before && next.ends_with(OWN_WORDS));
    Ok(printed)
}

/// Sends a request and leaves its answer to be read. What fails at once is printed.
async fn follow(
    address: &str,
    wanted: &Wanted,
    body: String,
    names: &mut Names,
) -> Result<(Vec<String>, Option<Exchange>), Mistake> {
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
    Ok((printed, Some(Exchange::Lines(lines))))
}

async fn open_socket(
    address: &str,
    wanted: &Wanted,
) -> Result<(Vec<String>, Option<Exchange>), Mistake> {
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
    Ok((printed, is_open.then_some(Exchange::Socket(socket))))
}

impl Exchange {
    /// Runs a command of something that is open.
    pub(crate) async fn run(
        &mut self,
        words: &[Word],
        line: &Line,
        names: &mut Names,
    ) -> Result<Vec<String>, Mistake> {
        let mut given = Arguments::new(&words[1..], &[]);
        let most = match (given.need("next, end or send")?.text()?, &mut *self) {
            ("next", _) => given.need("how many")?.number()?,
            ("end", _) => i64::MAX,
            ("send", Exchange::Socket(socket)) => {
                in_time(socket.send(body(line).trim_end())).await?;
                return Ok(Vec::new());
            }
            (other, _) => return Err(Mistake::new(format!("nothing can {other} here"))),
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
            Exchange::Lines(lines) => {
                let line = lines.next().await?;
                Ok(line.map(|line| String::from_utf8_lossy(&line).into_owned()))
            }
            Exchange::Socket(socket) => match socket.receive().await {
                Ok(Frame::Text(text)) => Ok(Some(text)),
                Ok(Frame::Close(_)) => Ok(None),
                Ok(other) => Ok(Some(format!("{other:?}"))),
                // etcd goes without a word.
                Err(error) => match error.kind() {
                    io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => Ok(None),
                    _ => Err(error),
                },
            },
        }
    }
}

async fn in_time<T>(work: impl Future<Output = io::Result<T>>) -> Result<T, Mistake> {
    match timeout(PATIENCE, work).await {
        Ok(done) => done.map_err(|error| Mistake::new(format!("http: {error}"))),
        Err(_) => Err(Mistake::new("no answer came")),
    }
}

const OWN_WORDS: &str = "(in words of its own)";

/// A document as it is printed.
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

/// A value with names for what the server has chosen.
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

/// How long the command before took is no promise, as in `show`.
fn with_full_time(mut object: Map<String, Value>) -> Map<String, Value> {
    let seconds = |name| object.get(name)?.as_str()?.parse::<i64>().ok();
    if let (Some(left), Some(granted)) = (seconds("TTL"), seconds("grantedTTL"))
        && (granted - 2..=granted).contains(&left)
    {
        object.insert("TTL".to_owned(), "full".into());
    }
    object
}

/// Errors without the keys that clients of other releases read: `error` beside
/// an equal `message`, and in streams the code in HTTP.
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
