//! Runs a case on etcd and on stele, and collects the differences that are not expected.

use futures_util::future::join_all;

use super::connection::Connection;
use super::differences::Difference;
use crate::support::process::{Program, Server, Settings};
use crate::support::wait::Wait;
use crate::support::web::fetch;

pub enum Step<'a> {
    Write(&'a str),
    /// Reads the status line and the headers.
    Head,
    Body,
    /// Reads a body whose content depends on the server, and does not record it.
    SkipBody,
    Chunks(usize),
    /// Reads the remaining chunks, and records only the last one with content, and the end.
    SkipToEnd,
    /// Records whether the connection serves another request.
    Reuse,
    /// Sends a request on this many other connections at once, and waits for the responses.
    Concurrently(usize, &'a str),
}

pub struct Pair {
    pub etcd: Server,
    pub stele: Server,
    failures: Vec<String>,
}

impl Pair {
    pub async fn start() -> Pair {
        let (etcd, stele) = tokio::join!(start(Program::Etcd), start(Program::Stele));
        Pair {
            etcd,
            stele,
            failures: Vec::new(),
        }
    }

    /// Compares the whole response to one request.
    pub async fn same(&mut self, request: &str) {
        self.same_except(request, &[]).await;
    }

    pub async fn same_except(&mut self, request: &str, expected: &[Difference]) {
        let steps = [Step::Write(request), Step::Head, Step::Body, Step::Reuse];
        self.compare(&steps, expected).await;
    }

    pub async fn compare(&mut self, steps: &[Step<'_>], expected: &[Difference]) {
        let (etcd, stele) = tokio::join!(record(&self.etcd, steps), record(&self.stele, steps));
        let Some(Step::Write(request)) = steps.first() else {
            panic!("a case begins with a request");
        };
        if let Err(reason) = check(&etcd, &stele, expected) {
            let failure = format!("{request:?}: {reason}\netcd: {etcd:#?}\nstele: {stele:#?}");
            self.failures.push(failure);
        }
    }

    pub fn finish(self) {
        assert!(self.failures.is_empty(), "{}", self.failures.join("\n\n"));
    }
}

async fn start(program: Program) -> Server {
    let settings = Settings::new(program)
        .argument("--unsafe-no-fsync")
        .argument("--bcrypt-cost=4");
    let server = Server::start(settings).await;

    // etcd serves before it has stored these versions, which some responses contain.
    let wait = Wait::until("the versions are known");
    loop {
        let (_, versions) = fetch(&server.address(), "GET", "/version").await.unwrap();
        if !versions.contains("not_decided") && versions.contains(r#""storage":"3.7.0""#) {
            return server;
        }
        wait.again(versions).await;
    }
}

async fn record(server: &Server, steps: &[Step<'_>]) -> Vec<String> {
    let mut connection = Connection::open(server).await;
    for step in steps {
        let recorded = connection.transcript.len();
        match *step {
            Step::Write(text) => connection.send(text).await,
            Step::Head => connection.head().await,
            Step::Body => connection.body().await,
            Step::SkipBody => {
                connection.body().await;
                connection.transcript.truncate(recorded);
            }
            Step::Chunks(count) => {
                for _ in 0..count {
                    connection.chunk().await;
                }
            }
            Step::SkipToEnd => {
                connection.body().await;
                // A chunk has two lines, and the end has one.
                let kept = connection.transcript.len() - 3;
                connection.transcript.drain(recorded..kept);
            }
            Step::Reuse => connection.reuse().await,
            Step::Concurrently(count, request) => {
                join_all((0..count).map(|_| call(server, request))).await;
            }
        }
    }
    connection.transcript
}

async fn call(server: &Server, request: &str) {
    let mut connection = Connection::open(server).await;
    connection.send(request).await;
    connection.head().await;
    assert_eq!(connection.transcript[0], "HTTP/1.1 200 OK");
}

fn check(etcd: &[String], stele: &[String], expected: &[Difference]) -> Result<(), String> {
    if etcd == stele && !expected.is_empty() {
        return Err("the expected difference is gone".to_owned());
    }

    let mut etcd = etcd.to_vec();
    let mut stele = stele.to_vec();
    for difference in expected {
        remove_lines(&mut etcd, difference.etcd)?;
        remove_lines(&mut stele, difference.stele)?;
    }
    if etcd != stele {
        return Err("the responses differ".to_owned());
    }
    Ok(())
}

fn remove_lines(transcript: &mut Vec<String>, lines: &[&str]) -> Result<(), String> {
    for line in lines {
        let place = transcript.iter().position(|found| found == line);
        let place = place.ok_or_else(|| format!("the expected line {line:?} is missing"))?;
        transcript.remove(place);
    }
    Ok(())
}
