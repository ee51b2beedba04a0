//! SIGTERM under load: a member must respond to every call that it has accepted.
//!
//! The test prints the longest response time, but does not check it.

use std::error::Error as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use stele::proto::client::etcdserverpb::{DefragmentRequest, StatusRequest, StatusResponse};
use tokio::sync::Semaphore;
use tonic::Status;

use crate::support::client::Client;
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};
use crate::support::requests::put_request;
use crate::support::wait::Wait;

const CLIENTS: u32 = 64;

/// Each client gets this many responses before the signal is sent.
const WARM_UP: u32 = 5;

/// So long that a busy machine causes no election. Each new term is then the work of a stop.
const ELECTION_TIMEOUT: &str = "--election-timeout=10000";

/// The results of the calls that ended after the signal.
#[derive(Debug, Default)]
struct Outcome {
    answered: usize,
    /// These calls never reached the member, so a client can safely retry them elsewhere.
    unsent: usize,
    cut: Vec<String>,
    longest_wait: Duration,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_stops_finishes_the_calls_of_its_clients() {
    let settings = Settings::new(Program::Stele)
        .argument(ELECTION_TIMEOUT)
        .log_level("info");
    let mut cluster = Cluster::start(&[Program::Stele; 3], settings).await;
    let members = &mut cluster.servers;
    for is_leader in [true, false, true, true] {
        let number = find_member(members, is_leader).await;
        let observer = (number + 1) % members.len();
        let term = status(&members[observer]).await.raft_term;

        let outcome = stop_under_load(&mut members[number]).await;
        println!("member {number}, leader: {is_leader}, {outcome:?}");
        assert!(outcome.cut.is_empty(), "{:#?}", outcome.cut);

        // A leader transfers its leadership before it stops, which takes exactly one term.
        members[number].restart().await;
        let new_terms = status(&members[observer]).await.raft_term - term;
        assert_eq!(new_terms, u64::from(is_leader));
    }

    let log_of = |member: &Server| std::fs::read_to_string(member.log_path()).unwrap();
    let logs: String = members.iter().map(log_of).collect();
    assert_eq!(logs.matches("transferred leadership").count(), 3, "{logs}");
}

async fn find_member(members: &[Server], is_leader: bool) -> usize {
    for (number, member) in members.iter().enumerate() {
        let status = status(member).await;
        if (status.leader == status.header.unwrap().member_id) == is_leader {
            return number;
        }
    }
    panic!("no member has the role; leader: {is_leader}");
}

/// Waits until the member knows a leader, and returns its status.
async fn status(member: &Server) -> StatusResponse {
    let wait = Wait::until("the member knows a leader");
    loop {
        match member.client().call(StatusRequest {}).await {
            Ok(status) if status.leader != 0 => return status,
            other => wait.again(other).await,
        }
    }
}

/// Stops a member while many clients send it puts.
async fn stop_under_load(member: &mut Server) -> Outcome {
    let is_stopping = Arc::new(AtomicBool::new(false));
    let warm = Arc::new(Semaphore::new(0));
    let writers: Vec<_> = (0..CLIENTS)
        .map(|number| {
            let writer = Writer {
                number,
                client: member.client(),
                is_stopping: is_stopping.clone(),
                warm: warm.clone(),
            };
            tokio::spawn(writer.run())
        })
        .collect();
    let all_warm = warm.acquire_many(CLIENTS).await;
    all_warm.expect("the semaphore stays open").forget();
    is_stopping.store(true, Ordering::Release);
    // A second SIGTERM must not cut the graceful stop short.
    member.signal("TERM");
    member.stop().await;
    let mut all = Outcome::default();
    for writer in writers {
        // The member has exited, so every call that was sent has ended. But hyper can lose a call
        // that is queued just as its connection closes, and that call never returns.
        let Ok(outcome) = tokio::time::timeout(Duration::from_secs(30), writer).await else {
            all.unsent += 1;
            continue;
        };
        let outcome = outcome.expect("a writer does not panic");
        all.answered += outcome.answered;
        all.unsent += outcome.unsent;
        all.cut.extend(outcome.cut);
        all.longest_wait = all.longest_wait.max(outcome.longest_wait);
    }
    all
}

struct Writer {
    number: u32,
    client: Client,
    is_stopping: Arc<AtomicBool>,
    /// The client adds a permit to this semaphore once it has warmed up.
    warm: Arc<Semaphore>,
}

impl Writer {
    /// Sends calls until one of them gets no response while the member is stopping. Failures before
    /// the stop are ignored.
    async fn run(self) -> Outcome {
        let mut outcome = Outcome::default();
        let mut answers = 0;
        loop {
            let key = format!("client{}", self.number).into();
            let request = put_request(&key, &vec![b'v'; 100].into(), 0);
            let began = Instant::now();
            let answer = self.client.kv().put(request).await;
            if answer.is_ok() {
                answers += 1;
                if answers == WARM_UP {
                    self.warm.add_permits(1);
                }
            }
            if !self.is_stopping.load(Ordering::Acquire) {
                continue;
            }
            outcome.longest_wait = outcome.longest_wait.max(began.elapsed());
            match answer {
                Ok(_) => outcome.answered += 1,
                Err(status) if status.message().starts_with("etcdserver: ") => {
                    outcome.answered += 1;
                }
                Err(status) if is_unsent(&status) => {
                    outcome.unsent += 1;
                    return outcome;
                }
                Err(status) => {
                    outcome.cut.push(causes(&status));
                    return outcome;
                }
            }
        }
    }
}

/// Formats a status with its chain of causes.
fn causes(status: &Status) -> String {
    let mut text = format!("{:?} {}", status.code(), status.message());
    let mut cause = status.source();
    while let Some(error) = cause {
        text += &format!(": {error}");
        cause = error.source();
    }
    text
}

/// Whether the request certainly was not processed. That is the case if the connection was refused,
/// was closed before the request was written, or got a GOAWAY that excludes the request.
fn is_unsent(status: &Status) -> bool {
    const UNSENT: [&str; 3] = [
        "connect error",
        "operation was canceled",
        "connection error received: not a result of an error",
    ];
    let causes = causes(status);
    UNSENT.iter().any(|text| causes.contains(text))
}

/// The process must stop RocksDB's background work before it exits. If the defragmentation ends
/// before the signal arrives, the test tries again with more data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stop_ends_a_defragmentation() {
    const MAX_MIB: usize = 512;
    let mut server = Server::start(Settings::new(Program::Stele).log_level("info")).await;
    let (mut mib, mut interruptions) = (16, 0);
    while interruptions < 2 {
        assert!(mib <= MAX_MIB, "each defragmentation ends before the stop");
        let client = server.client();
        for number in 0..2 * mib {
            let mut noise = vec![0; 512 << 10];
            rand::fill(&mut noise[..]);
            client.put(format!("key/{}", number % mib), noise).await;
        }
        let was_running = stop_while_defragmenting(&mut server).await;
        server.restart().await;
        assert_eq!(server.client().count("key", 0).await, mib);
        match was_running {
            true => interruptions += 1,
            false => mib *= 2,
        }
    }
}

/// Starts a defragmentation and stops the server. Returns whether the log shows that the
/// defragmentation was still running when the server began to stop.
async fn stop_while_defragmenting(server: &mut Server) -> bool {
    let path = server.log_path();
    let log = || std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, "").unwrap();
    server.client().call(DefragmentRequest {}).await.unwrap();
    let wait = Wait::until("the defragmentation has started").every_ms(1);
    while !log().contains("defragmentation started") {
        wait.again(log()).await;
    }
    server.stop().await;
    let log = log();
    let (before, _) = log.split_once(r#""msg":"stopping""#).expect(&log);
    // The second such line reports that it has finished or failed.
    before.matches(r#""msg":"defragmentation "#).count() == 1
}

/// The default action of these signals would kill the process.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn user_signals_are_ignored() {
    let mut server = Server::start(Settings::new(Program::Stele)).await;
    server.signal("USR1");
    server.signal("USR2");
    server.client().put("key", "").await;
    server.stop().await;
}
