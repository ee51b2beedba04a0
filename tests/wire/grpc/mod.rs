//! Sends the same gRPC calls to etcd and stele as raw HTTP/2, and compares the frames of the answers.
//!
//! A [`transcript`] has the headers and trailers, where frames end, resets, settings and GOAWAY.
//! The transcripts of a case must be equal, unless `differences.txt` has both. COMPAT.md gives the
//! reason for each entry of that file.

mod cases;
mod connection;
mod transcript;

use std::collections::BTreeSet;

use self::cases::Transcripts;
use crate::support::ports::free_port;
use crate::support::process::{Program, Server, Settings};

const DIFFERENCES: &str = include_str!("differences.txt");

/// The beginnings of the fields that only Go's HTTP server adds to a gRPC response.
const HTTP_FIELDS: [&str; 2] = ["trailer=", "access-control-allow-"];

const CANCEL: &str = "RST_STREAM 8";

#[derive(Clone, Copy, PartialEq)]
enum Setup {
    Plain,
    /// TLS on a port that serves only gRPC. etcd uses the same server as without TLS.
    Tls,
    /// TLS on a port that also serves HTTP. etcd uses Go's HTTP server.
    SharedTls,
    /// stele uses hyper, and no TLS.
    Tonic,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd; `make wire` runs it"]
async fn plain() {
    compare(Setup::Plain).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd; `make wire` runs it"]
async fn tls() {
    compare(Setup::Tls).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd; `make wire` runs it"]
async fn shared_tls() {
    compare(Setup::SharedTls).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs real etcd; `make wire` runs it"]
async fn tonic() {
    compare(Setup::Tonic).await;
}

/// Needs no etcd, and covers what eetcd depends on.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_have_frames_of_their_own_and_trailers_have_a_plain_text() {
    for (name, lines) in record(Program::Stele, Setup::Plain).await {
        for line in lines {
            assert!(!line.contains("shares a frame"), "{name}: {line}");
            assert!(!line.contains("%20"), "{name}: {line}");
            assert!(!line.ends_with("grpc-status=0"), "{name}: {line}");
        }
    }
}

async fn compare(setup: Setup) {
    let (etcd, stele) = tokio::join!(record(Program::Etcd, setup), record(Program::Stele, setup));

    let mut found = BTreeSet::new();
    for ((name, mut of_etcd), (_, mut of_stele)) in etcd.into_iter().zip(stele) {
        if setup == Setup::SharedTls {
            // Go's HTTP server ends that stream in a race with closing the connection.
            if name == "a stop with an open stream" {
                continue;
            }
            of_etcd = in_grpc_form(of_etcd);
        }
        if name.ends_with("at its deadline") {
            of_etcd = with_reset_at_deadline(of_etcd);
        }
        if name == "a stream at its deadline" {
            let status = of_stele.last().unwrap();
            assert!(status.contains("grpc-status=4"), "{name}: {status}");
            of_stele = with_reset_at_deadline(of_stele);
        }

        if of_etcd != of_stele {
            let sides = [render("etcd: ", &of_etcd), render("stele:", &of_stele)];
            found.insert(format!("{name}\n{}", sides.join("\n")));
        }
    }

    let listed = listed_differences(setup);
    let mut report = String::new();
    for difference in found.difference(&listed) {
        report += &format!("\nnot listed:\n[{}] {difference}\n", setup.name());
    }
    for difference in listed.difference(&found) {
        report += &format!(
            "\nlisted, but not found:\n[{}] {difference}\n",
            setup.name()
        );
    }
    assert!(report.is_empty(), "{report}");
}

async fn record(program: Program, setup: Setup) -> Transcripts {
    let http_port = free_port();
    let http_url = format!("--listen-client-http-urls=https://127.0.0.1:{http_port}");
    let plain = Settings::new(program);
    let settings = match setup {
        Setup::Tls => plain.tls().argument(&http_url),
        Setup::SharedTls => plain.tls(),
        Setup::Tonic if program == Program::Stele => plain.argument("--stele-http2-server=tonic"),
        Setup::Plain | Setup::Tonic => plain,
    };

    let mut server = Server::start(settings).await;
    cases::run_all(&mut server).await
}

impl Setup {
    fn name(self) -> &'static str {
        match self {
            Setup::Plain => "plain",
            Setup::Tls => "tls",
            Setup::SharedTls => "shared-tls",
            Setup::Tonic => "tonic",
        }
    }
}

/// Rewrites what Go's HTTP server has sent in the form of grpc-go's own server, which stele has on
/// every port. This difference would otherwise show in every case.
fn in_grpc_form(lines: Vec<String>) -> Vec<String> {
    let mut rewritten: Vec<String> = Vec::new();
    for line in lines {
        let Some(fields) = line.strip_prefix("last HEADERS grpc-") else {
            let mut fields = Vec::from_iter(line.split(" | "));
            fields.retain(|field| !HTTP_FIELDS.iter().any(|name| field.starts_with(name)));
            rewritten.push(fields.join(" | "));
            continue;
        };

        let trailers = match fields.split_once(" | ") {
            Some((message, status)) => format!("{status} | grpc-{message}"),
            None => format!("grpc-{fields} | grpc-message="),
        };
        match rewritten.pop_if(|last| last.starts_with("HEADERS")) {
            Some(headers) => rewritten.push(format!("last {headers} | {trailers}")),
            None => rewritten.push(format!("last HEADERS {trailers}")),
        }
    }
    rewritten
}

/// At a deadline, grpc-go's reset races with the call's own status. Go's HTTP
/// server always sends the status.
fn with_reset_at_deadline(mut lines: Vec<String>) -> Vec<String> {
    let is_status = |line: &String| line.ends_with("context deadline exceeded");
    if let Some(position) = lines.iter().position(is_status) {
        lines.truncate(position);
        lines.push(CANCEL.to_owned());
    }
    lines
}

fn render(side: &str, lines: &[String]) -> String {
    let mut rendered = Vec::new();
    for run in lines.chunk_by(|line, next| line == next) {
        match run.len() {
            1 => rendered.push(format!("{side} {}", run[0])),
            count => rendered.push(format!("{side} {}, {count} times", run[0])),
        }
    }
    if rendered.is_empty() {
        rendered.push(format!("{side} nothing"));
    }
    rendered.join("\n")
}

/// Each paragraph of the file begins with its setups in brackets.
fn listed_differences(setup: Setup) -> BTreeSet<String> {
    let mut listed = BTreeSet::new();
    for paragraph in DIFFERENCES.split("\n\n") {
        if paragraph.starts_with('#') {
            continue;
        }
        let (setups, difference) = paragraph[1..].split_once("] ").unwrap();
        if setups.split(' ').any(|name| name == setup.name()) {
            listed.insert(difference.trim_end().to_owned());
        }
    }
    listed
}
