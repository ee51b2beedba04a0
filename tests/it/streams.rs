//! Script commands for watch, keep-alive and election streams. Sending and receiving are
//! separate commands.
//!
//! ```text
//! w create KEY [END] [revision= prev_kv progress_notify filters= id= fragment]
//! w cancel ID | w progress | w empty        one message each
//! w expect N [sort]      prints the next N responses (sorted by watch id)
//! w expect N count       counts them by kind
//! w expect-progress      asks every 100 ms until a progress response comes
//! w gather N             receives until N events have come or a watcher is
//!                        canceled; prints a summary (gather.rs)
//! w silence              prints responses until a pause of 400 ms
//! w halfclose            ends the sending side
//! w end                  receives until the server ends the stream
//! k send ID | k expect N | k silence | k halfclose | k end
//! o expect N | o silence | o end        for an Observe stream
//! ```
//!
//! A task reads each stream into a queue. A stream opened with `slow` is read only when the
//! script asks, so flow control keeps the other responses at the server.

use std::time::Duration;

use bytes::Bytes;
use stele::proto::client::etcdserverpb::lease_client::LeaseClient;
use stele::proto::client::etcdserverpb::watch_client::WatchClient;
use stele::proto::client::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, WatchCancelRequest, WatchProgressRequest,
    WatchRequest, WatchResponse, watch_request::RequestUnion,
};
use stele::proto::client::v3electionpb::election_client::ElectionClient;
use stele::proto::client::v3electionpb::{LeaderRequest, LeaderResponse};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

use crate::contenders;
use crate::gather::EventSummary;
use crate::requests;
use crate::script::ScriptError;
use crate::show::{self, Names};
use crate::words::{self, Word};

/// A response that does not come within this time is reported as missing.
const TIME_LIMIT: Duration = Duration::from_secs(60);
/// After a pause this long, the server is assumed to have nothing more to send.
const SILENCE: Duration = Duration::from_millis(400);
/// How many requests may wait to be sent: more than any script sends at once.
const REQUESTS: usize = 4096;
/// How many responses may be queued: more than any script causes.
const RESPONSES: usize = 1 << 20;

/// One stream: requests go in, responses are taken when the script asks.
pub(crate) struct Stream<Q, A> {
    requests: Option<mpsc::Sender<Q>>,
    responses: mpsc::Receiver<Result<A, Status>>,
    reader: AbortHandle,
}

impl<Q, A> Drop for Stream<Q, A> {
    /// Stops the reader task, which would otherwise keep the stream open.
    fn drop(&mut self) {
        self.reader.abort();
    }
}

pub(crate) enum AnyStream {
    Watch(Stream<WatchRequest, WatchResponse>),
    KeepAlive(Stream<LeaseKeepAliveRequest, LeaseKeepAliveResponse>),
    Observe(Stream<(), LeaderResponse>),
}

/// The outcome of waiting for a response.
enum Next<A> {
    Response(A),
    End(Result<(), Status>),
    Nothing,
}

impl<Q: Send + 'static, A: Send + 'static> Stream<Q, A> {
    /// Starts `call` in the background, since a server may send no headers before the first
    /// request.
    fn start<F>(requests: mpsc::Sender<Q>, call: F, is_slow: bool) -> Stream<Q, A>
    where
        F: Future<Output = Result<Response<Streaming<A>>, Status>> + Send + 'static,
    {
        let (incoming, responses) = mpsc::channel(if is_slow { 1 } else { RESPONSES });
        let reader = tokio::spawn(async move {
            if let Err(status) = forward(call, &incoming).await {
                // The script may have dropped the stream.
                let _ = incoming.send(Err(status)).await;
            }
        });
        Stream {
            requests: Some(requests),
            responses,
            reader: reader.abort_handle(),
        }
    }

    /// Sending on a refused stream is not an error, because the time of the refusal varies. As
    /// in gRPC clients, the next read reports the status.
    async fn send(&self, request: Q) -> Result<(), ScriptError> {
        let requests = self
            .requests
            .as_ref()
            .ok_or_else(|| ScriptError::new("the stream is half-closed"))?;
        let _ = requests.send(request).await;
        Ok(())
    }

    async fn next(&mut self, patience: Duration) -> Next<A> {
        match timeout(patience, self.responses.recv()).await {
            Err(_) => Next::Nothing,
            Ok(None) => Next::End(Ok(())),
            Ok(Some(Ok(response))) => Next::Response(response),
            Ok(Some(Err(status))) => Next::End(Err(status)),
        }
    }
}

async fn forward<A>(
    call: impl Future<Output = Result<Response<Streaming<A>>, Status>>,
    incoming: &mpsc::Sender<Result<A, Status>>,
) -> Result<(), Status> {
    let mut stream = call.await?.into_inner();
    while let Some(response) = stream.message().await? {
        if incoming.send(Ok(response)).await.is_err() {
            break;
        }
    }
    Ok(())
}

pub(crate) fn watch(channel: Channel, metadata: MetadataMap, is_slow: bool) -> AnyStream {
    let (requests, outgoing) = mpsc::channel(REQUESTS);
    let mut request = Request::new(ReceiverStream::new(outgoing));
    *request.metadata_mut() = metadata;
    let mut client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
    let call = async move { client.watch(request).await };
    AnyStream::Watch(Stream::start(requests, call, is_slow))
}

pub(crate) fn keep_alive(channel: Channel, metadata: MetadataMap) -> AnyStream {
    let (requests, outgoing) = mpsc::channel(REQUESTS);
    let mut request = Request::new(ReceiverStream::new(outgoing));
    *request.metadata_mut() = metadata;
    let mut client = LeaseClient::new(channel);
    let call = async move { client.lease_keep_alive(request).await };
    AnyStream::KeepAlive(Stream::start(requests, call, false))
}

pub(crate) fn observe(channel: Channel, metadata: MetadataMap, name: Bytes) -> AnyStream {
    let mut request = Request::new(LeaderRequest { name });
    *request.metadata_mut() = metadata;
    let call = async move { ElectionClient::new(channel).observe(request).await };
    // Nothing more is sent.
    let (requests, _) = mpsc::channel(1);
    AnyStream::Observe(Stream::start(requests, call, false))
}

impl AnyStream {
    /// Runs one command; `name` is what the stream is called in the output.
    pub(crate) async fn run(
        &mut self,
        name: &str,
        words: &[Word],
        names: &mut Names,
    ) -> Result<Vec<String>, ScriptError> {
        let verb = words
            .first()
            .ok_or_else(|| ScriptError::new("what shall the stream do?"))?
            .text()?;
        let words = &words[1..];
        let lines = match self {
            AnyStream::Watch(stream) => match verb {
                "create" => {
                    stream
                        .request(RequestUnion::CreateRequest(requests::watch(words)?))
                        .await?
                }
                "cancel" => {
                    let watch_id = argument(words)?;
                    stream
                        .request(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }))
                        .await?
                }
                "progress" => {
                    stream
                        .request(RequestUnion::ProgressRequest(WatchProgressRequest {}))
                        .await?
                }
                "empty" => {
                    stream
                        .send(WatchRequest {
                            request_union: None,
                        })
                        .await?;
                    Vec::new()
                }
                "expect-progress" => stream.ask_for_progress(names).await?,
                "gather" => stream.gather(argument(words)?, names).await,
                _ => stream.receive(verb, words, names, Names::watch).await?,
            },
            AnyStream::KeepAlive(stream) => match verb {
                "send" => {
                    stream
                        .send(LeaseKeepAliveRequest {
                            id: argument(words)?,
                        })
                        .await?;
                    Vec::new()
                }
                _ => stream.receive(verb, words, names, shown_keep_alive).await?,
            },
            AnyStream::Observe(stream) => {
                let show = contenders::leader;
                stream.receive(verb, words, names, show).await?
            }
        };
        Ok(lines
            .into_iter()
            .map(|line| format!("{name} {line}"))
            .collect())
    }
}

impl<Q: Send + 'static, A: Ordered + Send + 'static> Stream<Q, A> {
    /// The commands that only receive.
    async fn receive(
        &mut self,
        verb: &str,
        words: &[Word],
        names: &mut Names,
        show: fn(&mut Names, &A) -> Vec<String>,
    ) -> Result<Vec<String>, ScriptError> {
        let (most, patience) = match verb {
            "expect" => (argument(&words[..1.min(words.len())])?, TIME_LIMIT),
            "silence" => (i64::MAX, SILENCE),
            "end" => (i64::MAX, TIME_LIMIT),
            "halfclose" => {
                self.requests = None;
                return Ok(Vec::new());
            }
            other => {
                return Err(ScriptError::new(format!(
                    "no such command of a stream: {other}"
                )));
            }
        };
        let (mut received, mut lines, mut ending) = (Vec::new(), Vec::new(), None);
        for _ in 0..most {
            match self.next(patience).await {
                Next::Response(response) => received.push(response),
                Next::End(Ok(())) => ending = Some("end".to_owned()),
                Next::End(Err(status)) => {
                    ending = Some(format!("end with {}", show::error(&status)));
                }
                Next::Nothing if verb == "silence" => ending = Some("silence".to_owned()),
                Next::Nothing => ending = Some("no response came".to_owned()),
            }
            if ending.is_some() {
                break;
            }
        }
        match words.get(1).map(Word::text).transpose()? {
            Some("sort") => received.sort_by_key(A::order),
            Some("count") => return Ok(A::counts(&received)),
            _ => {}
        }
        for response in &received {
            lines.extend(show(names, response));
        }
        lines.extend(ending);
        Ok(lines)
    }
}

impl Stream<WatchRequest, WatchResponse> {
    async fn request(&mut self, request: RequestUnion) -> Result<Vec<String>, ScriptError> {
        self.send(WatchRequest {
            request_union: Some(request),
        })
        .await?;
        Ok(Vec::new())
    }

    /// A server ignores progress requests while watchers are behind, so this repeats the
    /// request. Other responses are printed too.
    async fn ask_for_progress(&mut self, names: &mut Names) -> Result<Vec<String>, ScriptError> {
        for _ in 0..100 {
            self.request(RequestUnion::ProgressRequest(WatchProgressRequest {}))
                .await?;
            match self.next(Duration::from_millis(100)).await {
                Next::Response(response) => return Ok(names.watch(&response)),
                Next::End(_) => return Ok(vec!["end".to_owned()]),
                Next::Nothing => {}
            }
        }
        Ok(vec!["no response came".to_owned()])
    }

    /// Receives until `wanted` events have arrived or a watcher is canceled, and returns a
    /// summary.
    async fn gather(&mut self, wanted: i64, names: &mut Names) -> Vec<String> {
        let mut gathered = EventSummary::default();
        let (mut lines, mut is_over) = (Vec::new(), false);
        while gathered.events() < wanted && !is_over {
            match self.next(TIME_LIMIT).await {
                Next::Response(response) if gathered.takes(&response) => {}
                Next::Response(response) => {
                    lines.extend(names.watch(&response));
                    is_over = response.canceled;
                }
                Next::End(outcome) => {
                    lines.push(format!("end {outcome:?}"));
                    is_over = true;
                }
                Next::Nothing => {
                    lines.push(format!("only {} events came", gathered.events()));
                    is_over = true;
                }
            }
        }
        gathered.summary(is_over).into_iter().chain(lines).collect()
    }
}

/// Responses that can be printed sorted or counted.
pub(crate) trait Ordered: Sized {
    /// The sort key for responses whose order is unspecified.
    fn order(&self) -> (i64, i64);

    /// Summarises a long list of responses by counting them.
    fn counts(all: &[Self]) -> Vec<String> {
        vec![format!("{} responses", all.len())]
    }
}

impl Ordered for WatchResponse {
    fn order(&self) -> (i64, i64) {
        (
            self.watch_id,
            self.header.as_ref().map_or(0, |header| header.revision),
        )
    }

    fn counts(all: &[WatchResponse]) -> Vec<String> {
        let created = all.iter().filter(|response| response.created).count();
        let canceled = all.iter().filter(|response| response.canceled).count();
        let events: usize = all.iter().map(|response| response.events.len()).sum();
        let text = format!(
            "{} responses: {created} created, {canceled} canceled, {events} events",
            all.len()
        );
        vec![text]
    }
}

impl Ordered for LeaseKeepAliveResponse {
    fn order(&self) -> (i64, i64) {
        (self.id, self.ttl)
    }
}

impl Ordered for LeaderResponse {
    fn order(&self) -> (i64, i64) {
        (0, self.header.as_ref().map_or(0, |header| header.revision))
    }
}

fn shown_keep_alive(names: &mut Names, response: &LeaseKeepAliveResponse) -> Vec<String> {
    let header = names.header(response.header.as_ref());
    vec![format!(
        "{header} id={} ttl={}",
        names.lease(response.id),
        response.ttl
    )]
}

fn argument(words: &[Word]) -> Result<i64, ScriptError> {
    match words {
        [word] => word.number(),
        _ => Err(ScriptError::new("this command takes one number")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_is_sent_after_the_end_is_no_mistake() {
        // The sending side is gone before the script sends anything.
        let (requests, _) = mpsc::channel(1);
        let refused = async { Err(Status::unauthenticated("no")) };
        let mut stream = AnyStream::Watch(Stream::start(requests, refused, false));
        let mut run = async |text| {
            let words = words::split(text).expect("words");
            stream.run("w", &words, &mut Names::default()).await
        };
        assert_eq!(run("create a").await.expect("sent"), Vec::<String>::new());
        let lines = run("expect 1").await.expect("read");
        assert_eq!(lines, ["w end with error Unauthenticated: no"]);
    }
}
