//! Name lookups whose progress outlives the caller.
//!
//! One silent name server makes every lookup take five seconds, which is longer than a member waits
//! for a connection. So a lookup runs on a thread of its own, one for each name at a time, and its
//! answer is kept for the next attempt. Every call asks the name servers again. The last answer is
//! used only if they are slow or unreachable.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::thread;
use std::time::{Duration, Instant};

use dns_lookup::{AddrInfoHints, LookupErrorKind, SockType};
use parking_lot::Mutex;
use thiserror::Error;
use tokio::sync::watch;
use tokio::time::timeout;

/// A lookup that has run this long is slow. A working name server needs a few milliseconds.
const PATIENCE: Duration = Duration::from_millis(100);

/// Limit on the names of one table, and so on its threads. It exceeds the number of names in the
/// URLs and certificates of a real cluster.
const MAX_NAMES: usize = 512;

/// The addresses of host names, with port 0.
pub(super) static ADDRESSES: Lookups<String, Vec<SocketAddr>> = Lookups::new(ask_system);

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(super) enum LookupError {
    /// The name does not exist. Its last answer is forgotten.
    #[error("{0}")]
    Unknown(String),
    /// No name server could answer. The last answer stays.
    #[error("{0}")]
    Unanswered(String),
}

/// The running lookups and the last answers for one kind of question.
pub(super) struct Lookups<Name, Answer> {
    /// Blocks until the name servers have answered.
    ask: fn(Name) -> Result<Answer, LookupError>,
    names: Mutex<BTreeMap<Name, NameState<Answer>>>,
}

#[derive(Default)]
struct NameState<Answer> {
    last: Option<(Answer, Instant)>,
    running: Option<RunningLookup<Answer>>,
}

#[derive(Clone)]
struct RunningLookup<Answer> {
    began: Instant,
    outcome: watch::Receiver<Option<Result<Answer, LookupError>>>,
}

impl<Name: Ord + Clone + Send, Answer: Clone + Default + Send + Sync> Lookups<Name, Answer> {
    pub(super) const fn new(ask: fn(Name) -> Result<Answer, LookupError>) -> Self {
        let names = Mutex::new(BTreeMap::new());
        Lookups { ask, names }
    }

    /// Looks `name` up. If the lookup is slow or unanswered, returns the last answer instead,
    /// provided that `is_usable` accepts that answer and its age. Cancel safe.
    pub(super) async fn get(
        &'static self,
        name: Name,
        is_usable: impl FnOnce(&Answer, Duration) -> bool,
    ) -> Result<Answer, LookupError> {
        let last = (self.names.lock().get(&name)).and_then(|state| state.last.clone());
        let RunningLookup { began, mut outcome } = self.start_or_join(name)?;
        let fresh = async {
            let ended = outcome.wait_for(Option::is_some).await;
            let ended = ended.ok().and_then(|outcome| outcome.clone());
            ended.expect("the thread sends an outcome before it ends")
        };
        let Some((last, _)) = last.filter(|(answer, at)| is_usable(answer, at.elapsed())) else {
            return fresh.await;
        };
        match timeout(PATIENCE.saturating_sub(began.elapsed()), fresh).await {
            Err(_) | Ok(Err(LookupError::Unanswered(_))) => Ok(last),
            Ok(outcome) => outcome,
        }
    }

    fn start_or_join(&'static self, name: Name) -> Result<RunningLookup<Answer>, LookupError> {
        let mut names = self.names.lock();
        if names.len() >= MAX_NAMES && !names.contains_key(&name) {
            names.retain(|_, state| state.running.is_some());
            if names.len() >= MAX_NAMES {
                let text = format!("{MAX_NAMES} other lookups are waiting for the name servers");
                return Err(LookupError::Unanswered(text));
            }
        }
        let state = names.entry(name.clone()).or_default();
        if let Some(running) = &state.running {
            return Ok(running.clone());
        }
        let (sender, outcome) = watch::channel(None);
        // A runtime's blocking thread would delay that runtime's shutdown.
        thread::Builder::new()
            .name("stele-lookup".to_owned())
            .spawn(move || drop(sender.send_replace(Some(self.run(name)))))
            .map_err(|error| LookupError::Unanswered(format!("cannot start a thread: {error}")))?;
        let began = Instant::now();
        Ok(state
            .running
            .insert(RunningLookup { began, outcome })
            .clone())
    }

    fn run(&self, name: Name) -> Result<Answer, LookupError> {
        let outcome = (self.ask)(name.clone());
        let mut names = self.names.lock();
        let state = names.entry(name).or_default();
        state.running = None;
        match &outcome {
            Ok(answer) => state.last = Some((answer.clone(), Instant::now())),
            Err(LookupError::Unknown(_)) => state.last = None,
            Err(LookupError::Unanswered(_)) => {}
        }
        outcome
    }
}

impl Lookups<String, Vec<SocketAddr>> {
    /// The addresses to dial. The last answer may have any age, because the handshake shows
    /// whether the right server is there.
    pub(super) async fn to_dial(
        &'static self,
        host: &str,
        port: u16,
    ) -> Result<Vec<SocketAddr>, LookupError> {
        if let Ok(address) = host.parse::<IpAddr>() {
            return Ok(vec![SocketAddr::new(address, port)]);
        }
        let mut addresses = self.get(host.to_owned(), |_, _| true).await?;
        for address in &mut addresses {
            address.set_port(port);
        }
        Ok(addresses)
    }
}

fn ask_system(host: String) -> Result<Vec<SocketAddr>, LookupError> {
    let hints = AddrInfoHints {
        socktype: SockType::Stream.into(),
        ..AddrInfoHints::default()
    };
    let found = dns_lookup::getaddrinfo(Some(&host), None, Some(hints)).map_err(|error| {
        let failure = match error.kind() {
            LookupErrorKind::NoName | LookupErrorKind::NoData => LookupError::Unknown,
            _ => LookupError::Unanswered,
        };
        failure(std::io::Error::from(error).to_string())
    })?;
    // Only an address that is neither IPv4 nor IPv6 is an error here.
    Ok(found.flatten().map(|each| each.sockaddr).collect())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use futures_util::FutureExt as _;

    use super::*;

    /// A name server that is silent while the test holds this lock. It counts the questions.
    static SILENCE: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    static ASKED: AtomicU32 = AtomicU32::new(0);
    static COUNTS: Lookups<(), u32> = Lookups::new(|()| {
        let _turn = SILENCE.blocking_lock();
        match ASKED.fetch_add(1, Ordering::Relaxed) + 1 {
            3 => Err(LookupError::Unanswered("down".to_owned())),
            4.. => Err(LookupError::Unknown("gone".to_owned())),
            count => Ok(count),
        }
    });

    async fn until_idle() {
        while COUNTS.names.lock()[&()].running.is_some() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    #[tokio::test]
    async fn the_last_answer_serves_until_the_name_servers_give_another() {
        let (any, fresh) = (
            || COUNTS.get((), |_, _| true),
            || COUNTS.get((), |_, _| false),
        );
        let silence = SILENCE.lock().await;
        for _ in 0..5 {
            assert_eq!(any().now_or_never(), None);
        }
        drop(silence);
        until_idle().await;

        let silence = SILENCE.lock().await;
        assert_eq!(any().await, Ok(1), "five callers gave up on one lookup");
        assert!(timeout(2 * PATIENCE, fresh()).await.is_err());
        drop(silence);
        until_idle().await;

        assert_eq!(any().await, Ok(2), "the name server is down");
        until_idle().await;
        let gone = Err(LookupError::Unknown("gone".to_owned()));
        assert_eq!(fresh().await, gone);
        let _silence = SILENCE.lock().await;
        assert!(timeout(2 * PATIENCE, any()).await.is_err(), "forgotten");
    }

    #[tokio::test]
    async fn a_dial_uses_the_last_addresses_while_no_name_server_answers() {
        static ANSWERS: AtomicU32 = AtomicU32::new(0);
        static HOSTS: Lookups<String, Vec<SocketAddr>> =
            Lookups::new(|_| match ANSWERS.fetch_add(1, Ordering::Relaxed) {
                0 => Ok(vec![SocketAddr::from(([127, 0, 0, 1], 0))]),
                _ => Err(LookupError::Unanswered("down".to_owned())),
            });

        let expected = Ok(vec![SocketAddr::from(([127, 0, 0, 1], 2380))]);
        assert_eq!(HOSTS.to_dial("peer", 2380).await, expected);
        assert_eq!(HOSTS.to_dial("peer", 2380).await, expected, "down");
    }
}
