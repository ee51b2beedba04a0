//! Sends requests through the JSON gateway, in varying JSON styles, and converts the responses back
//! to protobuf.
//!
//! etcd's gateway writes each message in exactly one JSON form, and a response in any other form
//! counts as broken. The conversion therefore loses nothing, and the responses can be compared in
//! the same way as gRPC responses.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, MethodDescriptor, SerializeOptions};
use serde_json::Value;
use tokio::time::timeout;
use tonic::Code;

use crate::call::{Answer, Failure};
use crate::support::wait::PATIENCE;
use crate::support::web::{Lines, Web};

/// Requests with deeper nesting are not sent as JSON. The JSON parser allows 127 levels of nesting,
/// and each txn uses three.
const DEEPEST: usize = 120;

/// etcd's gateway returns this error when it cannot reach its own gRPC server. The request was not
/// sent, so it can be retried.
const NOT_CONNECTED: &str = "connection error";
const TRIES: usize = 40;
const PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone)]
pub struct Gateway {
    address: String,
    idle: Arc<Mutex<Vec<Web>>>,
}

/// Maps a gRPC path to its method and its gateway path.
static METHODS: LazyLock<HashMap<String, (MethodDescriptor, &'static str)>> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(stele::internals::proto::DESCRIPTORS).expect("descriptors");
    let table = include_str!("../data/api.tsv");
    let path = |name: &str| {
        let mut rows = table
            .lines()
            .map(|line| line.split('\t').collect::<Vec<_>>());
        let row = rows.find(|cells| cells[0] == "rpc" && cells[1] == name)?;
        let extra = row
            .last()?
            .split(" ; ")
            .find_map(|each| each.strip_prefix("http=POST "))?;
        extra.split(' ').next()
    };
    let services = pool.services();
    let methods = services.flat_map(|service| service.methods().collect::<Vec<_>>());
    let found = methods.filter_map(|method| {
        let name = format!("{}/{}", method.parent_service().full_name(), method.name());
        let path = path(&name)?;
        Some((format!("/{name}"), (method, path)))
    });
    found.collect()
});

impl Gateway {
    pub fn new(url: &str) -> Gateway {
        Gateway {
            address: url.trim_start_matches("http://").to_owned(),
            idle: Arc::default(),
        }
    }

    /// Returns `None` if the request cannot be expressed in JSON.
    pub async fn call(&self, path: &str, body: &Bytes) -> Option<Answer> {
        let (method, path) = METHODS.get(path)?;
        let text = request_text(method, body)?;
        let attempt = || async { timeout(PATIENCE, self.exchange(method, path, &text)).await? };
        let mut answer = attempt().await;
        for _ in 0..TRIES {
            match &answer {
                Ok(Answer {
                    failure: Some(failure),
                    ..
                }) if failure.text.contains(NOT_CONNECTED) => {}
                _ => break,
            }
            tokio::time::sleep(PAUSE).await;
            answer = attempt().await;
        }
        Some(answer.unwrap_or_else(|reason| Answer {
            messages: Vec::new(),
            failure: Some(Failure {
                code: Code::Unknown,
                text: format!("(tester: {reason:#})"),
            }),
        }))
    }

    async fn exchange(&self, method: &MethodDescriptor, path: &str, text: &str) -> Result<Answer> {
        let idle = self.idle.lock().pop();
        let mut web = match idle {
            Some(web) => web,
            None => Web::connect(&self.address).await?,
        };
        let response = web.send("POST", path, &[], text.to_owned()).await;
        let (head, body) = response?.into_parts();
        let mut lines = Lines::new(body);
        let mut answer = Answer {
            messages: Vec::new(),
            failure: None,
        };
        while let Some(line) = lines.next().await? {
            let document: Value =
                serde_json::from_slice(&line).with_context(|| format!("{line:?}"))?;
            match read(method, document)? {
                Ok(message) => answer.messages.push(message),
                Err(failure) => {
                    if head.status.as_u16() != http_status(failure.code) {
                        bail!("{} for {failure:?}", head.status);
                    }
                    answer.failure = Some(failure);
                }
            }
        }
        self.idle.lock().push(web);
        Ok(answer)
    }
}

/// Converts a request to JSON. A checksum of the body selects the style.
fn request_text(method: &MethodDescriptor, body: &Bytes) -> Option<String> {
    let message = DynamicMessage::decode(method.input(), body.clone()).ok()?;
    let style = crc32c::crc32c(body);
    let has = |bit: u32| style & (1 << bit) != 0;
    let options = SerializeOptions::new()
        .use_proto_field_name(has(0))
        .stringify_64_bit_integers(has(1))
        .use_enum_numbers(has(2))
        .skip_default_fields(!has(3));
    let mut text = Vec::new();
    let mut json = serde_json::Serializer::new(&mut text);
    message.serialize_with_options(&mut json, &options).ok()?;
    let mut text = String::from_utf8(text).ok()?;
    if nesting(&text) > DEEPEST {
        return None;
    }
    if has(4) {
        // Switch to URL-safe base64. Replacing in the whole text is safe, because these characters
        // occur only in base64 values.
        text = text.replace('+', "-").replace('/', "_").replace('=', "");
    }
    if has(5) {
        text.insert_str(
            1,
            if text == "{}" {
                r#""x":[{}]"#
            } else {
                r#""x":[{}],"#
            },
        );
    }
    Some(text)
}

fn nesting(text: &str) -> usize {
    let (mut depth, mut deepest) = (0_usize, 0);
    for byte in text.bytes() {
        match byte {
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth -= 1,
            _ => {}
        }
        deepest = deepest.max(depth);
    }
    deepest
}

/// Converts a JSON response to its message or error.
fn read(method: &MethodDescriptor, mut document: Value) -> Result<Result<Bytes, Failure>> {
    if method.is_server_streaming() {
        document = match (document.get("result"), document.get("error")) {
            (Some(result), None) => result.clone(),
            (None, Some(error)) => error.clone(),
            _ => bail!("neither a result nor an error: {document}"),
        };
    }
    if let (Some(code), Some(Value::String(text))) = (document.get("code"), document.get("message"))
    {
        let code = code.as_i64().and_then(|code| i32::try_from(code).ok());
        return Ok(Err(Failure {
            code: Code::from_i32(code.context("no code")?),
            text: text.clone(),
        }));
    }
    let message = DynamicMessage::deserialize(method.output(), document.clone())
        .with_context(|| document.to_string())?;
    let options = SerializeOptions::new().use_proto_field_name(true);
    let canonical = message.serialize_with_options(serde_json::value::Serializer, &options)?;
    ensure!(document == canonical, "{document} should be {canonical}");
    Ok(Ok(message.encode_to_vec().into()))
}

/// The HTTP status required for each gRPC code.
fn http_status(code: Code) -> u16 {
    match code {
        Code::Ok => 200,
        Code::Cancelled => 499,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => 400,
        Code::DeadlineExceeded => 504,
        Code::NotFound => 404,
        Code::AlreadyExists | Code::Aborted => 409,
        Code::PermissionDenied => 403,
        Code::ResourceExhausted => 429,
        Code::Unimplemented => 501,
        Code::Unavailable => 503,
        Code::Unauthenticated => 401,
        Code::Unknown | Code::Internal | Code::DataLoss => 500,
    }
}
