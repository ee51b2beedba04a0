//! `watch`: prints each change once. After a lost connection, it resumes at the next revision.

use std::cell::{Cell, RefCell};
use std::collections::HashSet;

use clap::Args;
use futures_util::{Stream, StreamExt as _, stream};
use tonic::Streaming;

use super::RangeOptions;
use super::output::{OutputOptions, Printout};
use crate::cli::client::{CallError, ClientOptions, Link, requiring_leader};
use crate::cli::failure::{EXIT_INTERRUPTED, Failure};
use crate::cli::print::printable;
use crate::proto::client::etcdserverpb::watch_client::WatchClient;
use crate::proto::client::etcdserverpb::watch_request::RequestUnion;
use crate::proto::client::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};

#[derive(Debug, Args)]
pub(in crate::cli) struct WatchOptions {
    #[command(flatten)]
    range: RangeOptions,
    /// Begin with the changes of this revision; 0: with the next change
    #[arg(long, alias = "revision", default_value_t = 0)]
    rev: i64,
    /// Also print the previous key and value
    #[arg(long)]
    prev_kv: bool,
    #[command(flatten)]
    output: OutputOptions,
    #[command(flatten)]
    client: ClientOptions,
}

impl WatchOptions {
    /// Runs until the server cancels the watch, or the reader closes the pipe.
    pub(in crate::cli) fn run(&self, is_json: bool) -> Result<String, Failure> {
        let (key, range_end) = self.range.bounds()?;
        let progress = WatchProgress::default();
        progress.next_revision.set(self.rev);
        let watch = async |link| {
            let request = WatchCreateRequest {
                key: key.clone(),
                range_end: range_end.clone(),
                start_revision: progress.next_revision.get(),
                prev_kv: self.prev_kv,
                // The notifications keep the revision of a quiet watch ahead of compactions.
                progress_notify: true,
                ..WatchCreateRequest::default()
            };
            let mut responses = open(link, request, stream::pending()).await?;
            loop {
                let response = next(&mut responses).await?;
                let printed = self.format(&response, is_json).print();
                if response.canceled {
                    return Ok(printed.and(Err(cancellation(&response))));
                }
                progress.record(&response);
                match printed {
                    Ok(true) => {}
                    outcome => return Ok(outcome.map(|_| String::new())),
                }
            }
        };
        // As in etcdctl, the command timeout does not end a watch.
        let client = ClientOptions {
            command_timeout: None,
            ..self.client.clone()
        };
        client.run_reconnecting(&progress.has_begun, |error| progress.report(error), watch)?
    }

    fn format(&self, response: &WatchResponse, is_json: bool) -> Printout {
        let mut output = self.output.begin();
        if is_json && (response.canceled || !response.events.is_empty()) {
            output.watch_json(response);
            return output;
        }
        for event in &response.events {
            output.line(event.r#type().as_str_name());
            output.pairs(event.prev_kv.iter().chain(&event.kv));
        }
        output
    }
}

/// What a watch keeps from one connection to the next.
#[derive(Default)]
struct WatchProgress {
    /// The revision at which to resume.
    next_revision: Cell<i64>,
    has_begun: Cell<bool>,
    /// The errors since the last response. Each is printed once.
    errors: RefCell<HashSet<String>>,
}

impl WatchProgress {
    fn record(&self, response: &WatchResponse) {
        let next = self.next_revision.get();
        let revision = response.header.unwrap_or_default().revision;
        if self.has_begun.replace(true) && response.created && revision + 1 < next {
            eprintln!(
                "Warning: the watch resumes at revision {next}, but this member is at {revision}. \
                 If the cluster was restored, start the watch again."
            );
        }
        self.errors.borrow_mut().clear();
        let last = response.events.last().and_then(|event| event.kv.as_ref());
        self.next_revision.set(match last {
            Some(kv) => kv.mod_revision + 1,
            None if response.created && next > 0 => next,
            None => next.max(revision + 1),
        });
    }

    fn report(&self, error: &CallError) {
        let text = printable(error.to_string().as_bytes());
        if self.errors.borrow_mut().insert(text.clone()) {
            eprintln!("{text}; reconnecting");
        }
    }
}

/// Opens a watch, and then sends the `later` requests. The stream fails if its member has no leader.
pub(super) async fn open(
    link: Link,
    create: WatchCreateRequest,
    later: impl Stream<Item = RequestUnion> + Send + 'static,
) -> Result<Streaming<WatchResponse>, CallError> {
    let requests = stream::iter([RequestUnion::CreateRequest(create)]).chain(later);
    let request = requiring_leader(requests.map(|message| WatchRequest {
        request_union: Some(message),
    }));
    let mut client = WatchClient::new(link).max_decoding_message_size(usize::MAX);
    Ok(client.watch(request).await?.into_inner())
}

pub(super) async fn next(
    responses: &mut Streaming<WatchResponse>,
) -> Result<WatchResponse, CallError> {
    let response = responses.message().await?;
    response.ok_or_else(|| CallError::other("the server has ended the watch"))
}

pub(super) fn cancellation(response: &WatchResponse) -> Failure {
    let reason = match response.compact_revision {
        0 => response.cancel_reason.clone(),
        oldest => format!(
            "etcdserver: mvcc: required revision has been compacted; the oldest is {oldest}"
        ),
    };
    Failure::new(EXIT_INTERRUPTED, format!("watch was canceled ({reason})"))
}
