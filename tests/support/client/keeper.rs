//! Keeps leases alive like etcd's Go client: all on one stream, each renewed every third of its
//! TTL, without waiting for responses. If the stream breaks, the next member gets a new one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use stele::proto::client::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tonic::Status;

use crate::support::client::Client;
use crate::support::wait::Wait;

/// The Go client's pause before it opens a new stream.
const RETRY: Duration = Duration::from_millis(500);

/// Concurrent grants, so that they share round trips and syncs.
const GRANTS_IN_FLIGHT: usize = 200;

/// Renewals stop when this is dropped.
pub struct Keeper {
    shared: Arc<Shared>,
    _task: JoinSet<()>,
}

/// What happened to a keeper's leases.
#[derive(Clone, Debug, Default)]
pub struct Kept {
    pub renewals: usize,
    pub lost: usize,
    /// The error of each stream that broke.
    pub breaks: Vec<String>,
}

struct Shared {
    ttl_seconds: i64,
    state: Mutex<State>,
    /// Starts the next round of renewals at once.
    hurry: Notify,
}

#[derive(Default)]
struct State {
    leases: BTreeSet<i64>,
    /// The leases without a response since [`Keeper::confirm`] began.
    unconfirmed: BTreeSet<i64>,
    kept: Kept,
}

impl Keeper {
    /// `first` is the index of the URL that gets the first stream.
    pub fn start(urls: &[String], first: usize, ttl_seconds: i64) -> Keeper {
        let shared = Arc::new(Shared {
            ttl_seconds,
            state: Mutex::default(),
            hurry: Notify::new(),
        });
        let (urls, renewing) = (urls.to_vec(), shared.clone());
        let mut task = JoinSet::new();
        task.spawn(async move {
            for url in urls.iter().cycle().skip(first) {
                let Err(status) = renew(url, &renewing).await;
                let error = format!("keep-alive: {}", status.message());
                renewing.state.lock().kept.breaks.push(error);
                tokio::time::sleep(RETRY).await;
            }
        });
        Keeper {
            shared,
            _task: task,
        }
    }

    /// Grants a lease, and renews it from now on.
    pub async fn grant(&self, client: &Client) -> Result<i64, Status> {
        let (id, ttl) = (0, self.shared.ttl_seconds);
        let id = client.call(LeaseGrantRequest { id, ttl }).await?.id;
        self.shared.state.lock().leases.insert(id);
        Ok(id)
    }

    pub async fn grant_many(&self, client: &Client, count: usize) -> Result<(), Status> {
        let grant = |_| async { self.grant(client).await.map(drop) };
        let grants = stream::iter(0..count).map(grant);
        grants
            .buffer_unordered(GRANTS_IN_FLIGHT)
            .try_collect()
            .await
    }

    /// Stops renewing a lease. Its end no longer counts as a loss.
    pub fn release(&self, id: i64) {
        let mut state = self.shared.state.lock();
        state.leases.remove(&id);
        state.unconfirmed.remove(&id);
    }

    /// Renews all leases now and waits for the responses. A lease without a response within
    /// `patience` counts as lost, because a client would have given it up.
    pub async fn confirm(&self, patience: Duration) -> Kept {
        let state = &self.shared.state;
        let leases = state.lock().leases.clone();
        state.lock().unconfirmed = leases;
        self.shared.hurry.notify_one();
        let wait = Wait::until("all leases are renewed").within(patience);
        while !state.lock().unconfirmed.is_empty() && wait.try_again(()).await.is_ok() {}
        let state = state.lock();
        Kept {
            lost: state.kept.lost + state.unconfirmed.len(),
            ..state.kept.clone()
        }
    }
}

/// Runs one stream until it breaks.
async fn renew(url: &str, shared: &Arc<Shared>) -> Result<std::convert::Infallible, Status> {
    let mut client = Client::new(url).lease();
    let responses = client.lease_keep_alive(requests(shared.clone())).await?;
    let mut responses = responses.into_inner();
    while let Some(response) = responses.message().await? {
        let mut state = shared.state.lock();
        state.unconfirmed.remove(&response.id);
        if response.ttl > 0 {
            state.kept.renewals += 1;
        } else if state.leases.remove(&response.id) {
            state.kept.lost += 1;
        }
    }
    Err(Status::unavailable("the server ended the stream"))
}

fn requests(shared: Arc<Shared>) -> impl Stream<Item = LeaseKeepAliveRequest> {
    let period = Duration::from_secs(shared.ttl_seconds.unsigned_abs()) / 3;
    let mut ticks = tokio::time::interval(period);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let rounds = stream::unfold((shared, ticks), |(shared, mut ticks)| async move {
        tokio::select! {
            _ = ticks.tick() => {}
            () = shared.hurry.notified() => {}
        }
        let leases = shared.state.lock().leases.clone();
        Some((stream::iter(leases), (shared, ticks)))
    });
    rounds.flatten().map(|id| LeaseKeepAliveRequest { id })
}
