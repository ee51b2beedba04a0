//! Script commands for watch, keep-alive and election streams. Sending and receiving are
//! separate commands.
//!
//! A background task reads each stream into a queue. If a stream was opened with `slow`, nothing
//! reads it until the script asks for a response, so flow control holds back the unread responses
//! at the server.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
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
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

use crate::commands::gather::EventSummary;
use crate::commands::requests;
use crate::show::{self, Names};
use crate::words::{Arguments, Word};

/// A response that does not come within this time is reported as missing.
const TIME_LIMIT: Duration = Duration::from_secs(60);
/// After a pause this long, the server is assumed to have nothing more to send.
const SILENCE: Duration = Duration::from_millis(400);
/// How many requests may wait to be sent: more than any script sends at once.
const REQUESTS: usize = 4096;
/// How many responses may be queued: more than any script causes.
const RESPONSES: usize = 1 << 20;

/// One open stream. Its responses are queued until the script asks for them.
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
                // Ignore a failed send, because the script may have dropped the stream.
                let _ = incoming.send(Err(status)).await;
            }
        });
        Stream {
            requests: Some(requests),
            responses,
            reader: reader.abort_handle(),
        }
    }

    /// Sends a request. This succeeds even if the server has refused the stream, because the
    /// refusal may arrive before or after the send. As in gRPC clients, the next read reports the
    /// status.
    async fn send(&self, request: Q) -> Result<()> {
        let requests = self
            .requests
            .as_ref()
            .context("the stream is half-closed")?;
        let _ = requests.send(request).await;
        Ok(())
    }

    /// Runs a command that works on every kind of stream. Returns the responses. If the stream
    /// ended or timed out, also returns a line that says so.
    async fn receive(&mut self, verb: &str, words: &[Word]) -> Result<(Vec<A>, Option<String>)> {
        let (most, patience) = match verb {
            "expect" => (argument(words)?, TIME_LIMIT),
            "silence" => (i64::MAX, SILENCE),
            "end" => (i64::MAX, TIME_LIMIT),
            "halfclose" => {
                self.requests = None;
                return Ok((Vec::new(), None));
            }
            other => bail!("no such command of a stream: {other}"),
        };
        let (mut received, mut ending) = (Vec::new(), None);
        while ending.is_none() && (received.len() as i64) < most {
            match self.next(patience).await {
                Next::Response(response) => received.push(response),
                Next::End(Ok(())) => ending = Some("end".to_owned()),
                Next::End(Err(error)) => ending = Some(format!("end with {}", show::error(&error))),
                Next::Nothing if verb == "silence" => ending = Some("silence".to_owned()),
                Next::Nothing => ending = Some("no response came".to_owned()),
            }
        }
        Ok((received, ending))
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

/// Opens the kind of stream that the command names. `request` provides the metadata.
pub(crate) fn open(
    channel: Channel,
    request: Request<()>,
    given: &mut Arguments,
) -> Result<AnyStream> {
    Ok(match given.text()?.as_str() {
        "watch" => {
            let (requests, outgoing) = mpsc::channel(REQUESTS);
            let request = request.map(|()| ReceiverStream::new(outgoing));
            let mut client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
            let call = async move { client.watch(request).await };
            AnyStream::Watch(Stream::start(requests, call, given.flag("slow")))
        }
        "keepalive" => {
            let (requests, outgoing) = mpsc::channel(REQUESTS);
            let request = request.map(|()| ReceiverStream::new(outgoing));
            let call = async move { LeaseClient::new(channel).lease_keep_alive(request).await };
            AnyStream::KeepAlive(Stream::start(requests, call, false))
        }
        "observe" => {
            let name = given.need()?.bytes;
            let request = request.map(|()| LeaderRequest { name });
            let call = async move { ElectionClient::new(channel).observe(request).await };
            AnyStream::Observe(Stream::start(mpsc::channel(1).0, call, false))
        }
        other => bail!("no such kind of stream: {other}"),
    })
}

impl AnyStream {
    pub(crate) async fn run(&mut self, words: &[Word], names: &mut Names) -> Result<Vec<String>> {
        let (verb, words) = words.split_first().context("the command is missing")?;
        match (self, verb.text()?) {
            (AnyStream::Watch(stream), verb) => stream.run(verb, words, names).await,
            (AnyStream::KeepAlive(stream), "send") => {
                let id = argument(words)?;
                stream.send(LeaseKeepAliveRequest { id }).await?;
                Ok(Vec::new())
            }
            (AnyStream::KeepAlive(stream), verb) => {
                let (received, ending) = stream.receive(verb, words).await?;
                let lines = received.iter().flat_map(|each| names.keep_alive(each));
                Ok(lines.chain(ending).collect())
            }
            (AnyStream::Observe(stream), verb) => {
                let (received, ending) = stream.receive(verb, words).await?;
                let lines = received.iter().flat_map(|each| names.election(each));
                Ok(lines.chain(ending).collect())
            }
        }
    }
}

impl Stream<WatchRequest, WatchResponse> {
    async fn run(&mut self, verb: &str, words: &[Word], names: &mut Names) -> Result<Vec<String>> {
        let request_union = match verb {
            "create" => Some(RequestUnion::CreateRequest(requests::watch(words)?)),
            "cancel" => Some(RequestUnion::CancelRequest(WatchCancelRequest {
                watch_id: argument(words)?,
            })),
            "progress" => Some(RequestUnion::ProgressRequest(WatchProgressRequest {})),
            "empty" => None,
            "expect-progress" => return self.ask_for_progress(names).await,
            "gather" => return Ok(self.gather(argument(words)?, names).await),
            _ => {
                let (mut received, ending) = self.receive(verb, words).await?;
                match words.get(1).map(Word::text).transpose()? {
                    Some("sort") => received.sort_by_key(|response| response.watch_id),
                    Some("count") => return Ok(vec![counts(&received)]),
                    _ => {}
                }
                let lines = received.iter().flat_map(|each| names.watch(each));
                return Ok(lines.chain(ending).collect());
            }
        };
        self.send(WatchRequest { request_union }).await?;
        Ok(Vec::new())
    }

    /// Repeats a progress request until a response of any kind arrives, and prints that response.
    /// One request is not enough, because a server ignores it while watchers are behind.
    async fn ask_for_progress(&mut self, names: &mut Names) -> Result<Vec<String>> {
        for _ in 0..100 {
            let request_union = Some(RequestUnion::ProgressRequest(WatchProgressRequest {}));
            self.send(WatchRequest { request_union }).await?;
            match self.next(Duration::from_millis(100)).await {
                Next::Response(response) => return Ok(names.watch(&response)),
                Next::End(_) => return Ok(vec!["end".to_owned()]),
                Next::Nothing => {}
            }
        }
        Ok(vec!["no response came".to_owned()])
    }

    /// Receives events until their count reaches `wanted` or a watcher is canceled. Returns a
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

fn counts(all: &[WatchResponse]) -> String {
    let created = all.iter().filter(|response| response.created).count();
    let canceled = all.iter().filter(|response| response.canceled).count();
    let events: usize = all.iter().map(|response| response.events.len()).sum();
    let total = all.len();
    format!("{total} responses: {created} created, {canceled} canceled, {events} events")
}

fn argument(words: &[Word]) -> Result<i64> {
    words.first().context("a number is missing")?.number()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn sending_on_a_refused_stream_is_no_error() {
        // Drop the receiver of the requests, so that sending fails as on a refused stream.
        let (requests, _) = mpsc::channel(1);
        let refused = async { Err(Status::unauthenticated("no")) };
        let mut stream = AnyStream::Watch(Stream::start(requests, refused, false));
        let mut run = async |text| {
            let words = crate::words::split(text).expect("words");
            stream.run(&words, &mut Names::default()).await
        };
        assert_eq!(run("create a").await.expect("sent"), Vec::<String>::new());
        let lines = run("expect 1").await.expect("read");
        assert_eq!(lines, ["end with error Unauthenticated: no"]);
    }
}
