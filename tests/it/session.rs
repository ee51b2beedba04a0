//! Runs the commands of one script. This file dispatches them, and implements those that control
//! the server, the connection or the script itself.
//!
//! If a command fails with a gRPC status, the status is its output. Any other error fails the
//! script.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use stele::proto::client::etcdserverpb::RangeRequest;
use tokio::time::sleep;
use tonic::metadata::{Ascii, MetadataKey, MetadataMap};
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::commands::accounts::Tokens;
use crate::commands::contenders::Contenders;
use crate::commands::streams::{self, AnyStream};
use crate::commands::web::WebStream;
use crate::script::Line;
use crate::show::{self, Names};
use crate::support::client::Client;
use crate::support::requests::get_request;
use crate::support::wait::Wait;
use crate::support::web::fetch;
use crate::target::Target;
use crate::words::{self, Arguments};

/// A call that takes longer than this is an error, so that a script cannot hang.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Session {
    pub(crate) target: Target,
    pub(crate) channel: Channel,
    /// The client certificate. Without one, connections do not use TLS.
    certificate: Option<String>,
    /// The metadata for the next call only.
    metadata: MetadataMap,
    pub(crate) names: Names,
    pub(crate) tokens: Tokens,
    streams: BTreeMap<String, AnyStream>,
    pub(crate) web_streams: BTreeMap<String, WebStream>,
    pub(crate) contenders: Contenders,
    pub(crate) last_hash: Option<u32>,
}

impl Session {
    pub(crate) fn new(target: Target) -> Session {
        let mut names = Names::default();
        names.cluster = target.cluster();
        Session {
            channel: target.channel(),
            certificate: None,
            metadata: MetadataMap::new(),
            target,
            names,
            tokens: Tokens::default(),
            streams: BTreeMap::new(),
            web_streams: BTreeMap::new(),
            contenders: Contenders::default(),
            last_hash: None,
        }
    }

    /// Runs one command and returns its output.
    pub(crate) async fn run(&mut self, line: &Line) -> Result<Vec<String>> {
        if let Some(rounds) = line.unrolled()? {
            return self.repeat(&rounds, line.children.len()).await;
        }
        let line = &line.replaced(&|text| self.names.replaced(text));
        let words = words::split(&line.text)?;
        let (verb, words) = (words[0].text()?, &words[1..]);
        if let Some(stream) = self.streams.get_mut(verb) {
            let printed = stream.run(words, &mut self.names).await?;
            return Ok(show::labelled(verb, printed));
        }
        if let Some(stream) = self.web_streams.get_mut(verb) {
            let printed = stream.run(words, line, &mut self.names).await?;
            return Ok(show::labelled(verb, printed));
        }
        let mut arguments = Arguments::new(words, options_of(verb));
        let given = &mut arguments;
        let outcome = match verb {
            "as" => return self.speak_as(line).await,
            "get" | "put" | "del" | "txn" | "rangestream" => {
                return print_status(self.key_value(verb, words, line).await);
            }
            "grant" | "revoke" | "ttl" | "leases" => self.lease(verb, given).await,
            "compact" | "hashkv" | "hash" | "defragment" => self.storage(verb, given).await,
            "status" | "alarm" | "downgrade" | "move_leader" | "members" => {
                self.cluster(verb, given).await
            }
            "call" => self.call(given.text()?).await,
            "user" => self.user(given).await,
            "role" => self.role(given).await,
            "auth" => self.auth(given).await,
            "login" => self.login(given.text()?, given.text()?).await,
            "lock" | "campaign" | "begin" | "finish" | "waits" | "abandon" => {
                self.contend(verb, given).await
            }
            "unlock" | "leader" | "proclaim" | "resign" => self.hold(verb, given).await,
            "post" | "request" | "follow" | "socket" | "http" => self.web(verb, given, line).await,
            "await-key" | "await-gone" | "await-compacted" => self.await_key(verb, given).await,
            "metric" => self.await_metric(given.text()?, given.text()?).await,
            _ => self.control(verb, given).await.map(|()| Vec::new()),
        };
        let printed = print_status(outcome)?;
        arguments.done()?;
        Ok(printed)
    }

    /// Runs the expanded lines of a `for` loop. Prints all output of the last round, but only the
    /// errors of earlier rounds.
    async fn repeat(&mut self, lines: &[Line], lines_per_round: usize) -> Result<Vec<String>> {
        let mut printed = Vec::new();
        for (position, line) in lines.iter().enumerate() {
            let is_last_round = position + lines_per_round >= lines.len();
            let mut output = Box::pin(self.run(line)).await?;
            output.retain(|text| is_last_round || text.starts_with("error"));
            printed.extend(output);
        }
        Ok(printed)
    }

    /// Runs the commands that print nothing.
    async fn control(&mut self, verb: &str, given: &mut Arguments) -> Result<()> {
        match verb {
            "open" => {
                // Each stream has its own connection, so that an unread stream cannot block calls.
                let (channel, request) = (self.new_channel(), self.request_without_timeout(()));
                self.streams
                    .insert(given.text()?, streams::open(channel, request, given)?);
            }
            "close" => {
                let stream = self.streams.remove(&given.text()?);
                stream.context("no such stream")?;
            }
            "metadata" => {
                while let Some(word) = given.next() {
                    let at = word.bytes.iter().position(|&byte| byte == b'=');
                    let (name, value) = word.bytes.split_at(at.context("expected NAME=VALUE")?);
                    let name = MetadataKey::<Ascii>::from_bytes(name)?;
                    self.metadata.insert(name, value[1..].try_into()?);
                }
            }
            "sleep" => sleep(Duration::from_millis(given.text()?.parse()?)).await,
            "restart" => {
                self.streams.clear();
                self.web_streams.clear();
                self.target.restart(given.flag("kill")).await?;
                self.channel = self.new_channel();
                self.names.cluster = self.target.cluster();
            }
            "certificate" => {
                self.certificate = Some(given.text()?).filter(|name| name != "none");
                self.channel = self.new_channel();
            }
            "change-leader" => {
                self.target.change_leader().await?;
                self.names.has_changed_leader = true;
                self.names.cluster = self.target.cluster();
            }
            _ => bail!("no such command: {verb}"),
        }
        Ok(())
    }

    fn new_channel(&self) -> Channel {
        match &self.certificate {
            None => self.target.channel(),
            Some(name) => self.target.certified_channel(name),
        }
    }

    pub(crate) fn client(&self) -> Client {
        Client::on(self.channel.clone())
    }

    /// Builds a request with the current token and any metadata that the script set for this call.
    pub(crate) fn request_without_timeout<T>(&mut self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        *request.metadata_mut() = std::mem::take(&mut self.metadata);
        if let Some(token) = &self.tokens.present {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }

    pub(crate) fn request<T>(&mut self, message: T) -> Request<T> {
        let mut request = self.request_without_timeout(message);
        request.set_timeout(CALL_TIMEOUT);
        request
    }

    /// Polls until a key exists, a key is gone, or a read at a revision fails.
    async fn await_key(&mut self, verb: &str, given: &mut Arguments) -> Result<Vec<String>> {
        let get = match verb {
            "await-compacted" => RangeRequest {
                revision: given.need()?.number()?,
                ..get_request("probe")
            },
            _ => get_request(given.need()?.bytes),
        };
        let wait = Wait::until("the key has changed").every_ms(50);
        loop {
            let response = self.client().kv().range(self.request(get.clone())).await?;
            match (verb, response.get_ref().kvs.len()) {
                ("await-key", 1) => return Ok(vec!["there".to_owned()]),
                ("await-gone", 0) => return Ok(vec!["gone".to_owned()]),
                _ => {}
            }
            if let Err(failure) = wait.try_again(response.get_ref()).await {
                return Ok(vec![failure]);
            }
        }
    }

    async fn await_metric(&mut self, name: String, value: String) -> Result<Vec<String>> {
        let prefix = format!("{name} ");
        let wait = Wait::until("the metric has its value").every_ms(50);
        loop {
            let (_, text) = fetch(&self.target.address(), "GET", "/metrics").await?;
            let lines = text.lines().filter(|line| line.starts_with(&prefix));
            let found: Vec<String> = lines.map(str::to_owned).collect();
            if found == [format!("{name} {value}")] || wait.try_again(()).await.is_err() {
                return Ok(found);
            }
        }
    }
}

/// The names of a command's options. The options of KV commands are in the `requests` module.
fn options_of(verb: &str) -> &'static [&'static str] {
    match verb {
        "alarm" => &["member"],
        "begin" | "campaign" | "lock" => &["lease"],
        "compact" => &["physical"],
        "grant" => &["id"],
        "members" => &["linearizable"],
        "open" => &["slow"],
        "post" | "request" => &["fields", "cors"],
        "proclaim" | "resign" => &["rev", "nobody"],
        "restart" => &["kill"],
        "ttl" => &["keys"],
        "user" => &["no_password", "hashed"],
        _ => &[],
    }
}

fn print_status(outcome: Result<Vec<String>>) -> Result<Vec<String>> {
    outcome.or_else(|error| Ok(vec![show::error(&error.downcast::<Status>()?)]))
}
