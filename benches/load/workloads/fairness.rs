//! Measures whether a server keeps serving a light client while a neighbour causes heavy load.
//!
//! The heavy load has its own thread and runtime, so processing its responses does not delay the
//! measured client. The neighbour's rate is reported too, so that a server cannot get a good result
//! by starving the neighbour.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use stele::internals::proto::etcdserverpb::{
    AuthenticateRequest, AuthenticateResponse, PutRequest, RangeRequest,
};
use tokio::task::JoinSet;

use crate::keys::{KeySpace, random_value};
use crate::measure::{Sample, Timing, closed_loop};
use crate::support::client::channel;
use crate::target::{Target, connections};
use crate::wire::Wire;
use crate::workloads::points::{Point, VALUE_BYTES, clients};

#[derive(Clone, Copy, Debug)]
pub enum Neighbour {
    /// Lists the whole data set, over and over.
    Lists,
    /// Many clients put.
    Writes { writers: usize },
    /// Many clients log in with a wrong password.
    WrongLogins { user: &'static str, clients: usize },
}

/// The light client's operation when it writes instead of reading.
pub const PUT: Point = Point::Put {
    value_bytes: VALUE_BYTES,
};

pub async fn run(target: &Target, neighbour: Neighbour, count: usize, timing: Timing) -> Sample {
    let is_over = Arc::new(AtomicBool::new(false));
    let operations = Arc::new(AtomicU64::new(0));
    let load = Heavy {
        neighbour,
        url: target.server.url(),
        space: target.keys.clone(),
        is_over: Arc::clone(&is_over),
        operations: Arc::clone(&operations),
    };
    let heavy = load.start();
    let point = match neighbour {
        Neighbour::WrongLogins { .. } => PUT,
        Neighbour::Lists | Neighbour::Writes { .. } => Point::Get {
            is_serializable: false,
        },
    };
    let began = tokio::time::Instant::now();
    let sample = closed_loop(clients(target, point, count), timing, target.processes()).await;
    is_over.store(true, Ordering::Relaxed);
    let joined = tokio::task::spawn_blocking(|| heavy.join()).await;
    // This duration includes the neighbour's last operation, however long it took.
    let seconds = began.elapsed().as_secs_f64();
    joined
        .expect("waiting does not fail")
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    sample.with(
        "neighbour_per_s",
        operations.load(Ordering::Relaxed) as f64 / seconds,
    )
}

/// Runs `work` and its tasks on a separate thread and runtime.
pub fn on_own_thread(work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    std::thread::spawn(|| {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("the runtime starts");
        runtime.block_on(work);
    })
}

struct Heavy {
    neighbour: Neighbour,
    url: String,
    space: KeySpace,
    is_over: Arc<AtomicBool>,
    operations: Arc<AtomicU64>,
}

impl Heavy {
    fn start(self) -> JoinHandle<()> {
        on_own_thread(async move {
            match self.neighbour {
                Neighbour::Lists => self.list().await,
                Neighbour::Writes { writers } => self.write(writers).await,
                Neighbour::WrongLogins { user, clients } => self.guess(user, clients).await,
            }
        })
    }

    async fn list(&self) {
        let mut wire = Wire::new(channel(&self.url));
        let request = RangeRequest {
            key: self.space.prefix(),
            range_end: self.space.end(),
            ..RangeRequest::default()
        };
        while !self.is_over.load(Ordering::Relaxed) {
            let answer = wire.range(request.clone()).await;
            assert_eq!(answer.kvs.len(), self.space.len(), "keys in a list");
            self.operations.fetch_add(1, Ordering::Relaxed);
        }
    }

    async fn guess(self, user: &str, clients: usize) {
        let mut tasks = JoinSet::new();
        for _ in 0..clients {
            let mut wire = Wire::new(channel(&self.url));
            let (is_over, refused) = (self.is_over.clone(), self.operations.clone());
            let request = AuthenticateRequest {
                name: user.to_owned(),
                password: "a guess".to_owned(),
            };
            tasks.spawn(async move {
                while !is_over.load(Ordering::Relaxed) {
                    let path = "/etcdserverpb.Auth/Authenticate";
                    let login = wire.ask::<_, AuthenticateResponse>(path, request.clone());
                    assert!(login.await.is_err(), "a wrong password is refused");
                    refused.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        tasks.join_all().await;
    }

    async fn write(self, writers: usize) {
        let heavy = Arc::new(self);
        let wires: Vec<Wire> = (0..connections(writers))
            .map(|_| Wire::new(channel(&heavy.url)))
            .collect();
        let mut tasks = JoinSet::new();
        for (number, wire) in wires.iter().cycle().take(writers).enumerate() {
            let mut wire = wire.clone();
            let heavy = Arc::clone(&heavy);
            let mut random = StdRng::seed_from_u64(number as u64);
            tasks.spawn(async move {
                while !heavy.is_over.load(Ordering::Relaxed) {
                    let request = PutRequest {
                        key: heavy.space.random_key(&mut random),
                        value: random_value(&mut random, VALUE_BYTES),
                        ..PutRequest::default()
                    };
                    wire.put(request).await;
                    heavy.operations.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        tasks.join_all().await;
    }
}
