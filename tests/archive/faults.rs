//! Three members archive to S3 under load, while leaders die and the bucket goes away.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rand::Rng as _;
use stele::internals::machine::{Contents, Machine};
use stele::internals::snapshot::{self, SnapshotFile};
use stele::internals::storage::{Engine, Settings};
use stele::proto::client::etcdserverpb::{
    AuthUserAddRequest, CompactionRequest, HashKvRequest, LeaseGrantRequest, LeaseRevokeRequest,
    SnapshotRequest, StatusRequest,
};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::Status;

use crate::place::state;
use crate::restores::enable_auth;
use crate::s3::S3;
use crate::support::client::{Client, PASSWORD, ROOT, login_request};
use crate::support::cluster::Cluster;
use crate::support::process::Program;
use crate::support::requests::{put_if_unchanged, put_request};
use crate::support::settings::{random, seed, setting};
use crate::support::wait::Wait;

/// The time limit of the load's calls, so that it soon turns to another member.
const CALL_LIMIT: Duration = Duration::from_secs(1);

/// One client that does everything in turn, so that it knows the state after each of its puts.
struct Load {
    clients: Vec<Client>,
    is_over: AtomicBool,
    /// Snapshots of the live cluster. Each was taken right after a put.
    samples: Mutex<Vec<(i64, u32, Vec<u8>)>>,
}

impl Load {
    async fn run(self: Arc<Self>, seed: u64) {
        let mut random = random(seed);
        while !self.is_over.load(Relaxed) {
            let client = self.clients[random.random_range(0..3)].clone();
            // The member may be down, and a quota or a lost lease may refuse a write.
            if self.round(client, random.random()).await.is_err() {
                sleep(Duration::from_millis(20)).await;
            }
        }
    }

    async fn round(&self, mut client: Client, number: u32) -> Result<(), Status> {
        client.token = Some(client.call(login_request(ROOT)).await?.token);
        let id = i64::from(number % 20) + 1;
        match client.call(LeaseGrantRequest { id, ttl: 3600 }).await {
            Ok(_) => {}
            Err(_) => return client.call(LeaseRevokeRequest { id }).await.map(drop),
        }
        let value = vec![number as u8; number as usize % 2000].into();
        for key in [
            format!("leased/{}", number % 50),
            format!("few/{}", number % 5),
        ] {
            client.call(put_request(&key.into(), &value, id)).await?;
        }
        client
            .call(put_if_unchanged(
                &format!("once/{}", number % 200).into(),
                0,
                &value,
            ))
            .await?;
        if number.is_multiple_of(7) {
            let (name, password) = (format!("user-{number}"), PASSWORD.to_owned());
            client
                .call(AuthUserAddRequest {
                    name,
                    password,
                    ..AuthUserAddRequest::default()
                })
                .await?;
        }
        let put = || client.call(put_request(&"plain".into(), &value, 0));
        if number.is_multiple_of(5) {
            let revision = put().await?.header.unwrap().revision;
            client
                .call(CompactionRequest {
                    revision,
                    physical: false,
                })
                .await?;
        }
        let before = client.call(StatusRequest {}).await?.raft_applied_index;
        let revision = put().await?.header.unwrap().revision;
        let hash = client.call(HashKvRequest { revision }).await?.hash;
        let saving = async {
            let (mut pieces, mut file) = (client.stream(SnapshotRequest {}).await?, Vec::new());
            while let Some(piece) = pieces.message().await? {
                file.extend(piece.blob);
            }
            Ok::<_, Status>(file)
        };
        // A call that has timed out may still be applied meanwhile.
        if let Ok(file) = tokio::time::timeout(CALL_LIMIT, saving).await
            && client.call(StatusRequest {}).await?.raft_applied_index == before + 1
        {
            self.samples.lock().push((revision, hash, file?));
        }
        sleep(Duration::from_millis(100)).await;
        Ok(())
    }
}

/// The leases, users and quotas of a snapshot file.
fn contents(path: &Path) -> String {
    let (file, dir) = (
        SnapshotFile::open(path, true).unwrap(),
        tempfile::tempdir().unwrap(),
    );
    let engine = Arc::new(Engine::open(dir.path(), &Settings::default()).unwrap());
    snapshot::load(&file, &engine, dir.path(), 0, |_| {}).unwrap();
    let (_machine, store) = Machine::open(engine).unwrap();
    let Contents {
        leases, accounts, ..
    } = Contents::read(&store.changes().unwrap()).unwrap();
    let leases = Vec::from_iter(leases.iter().map(|lease| (lease.id, lease.ttl_seconds)));
    format!("{leases:?}\n{accounts:?}\n{:?}", snapshot::quotas(&file))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an S3 server; `make archive` runs it"]
async fn sampled_revisions_restore_after_faults() {
    let (seed, faults) = (
        seed("STELE_ARCHIVE_SEED"),
        setting("STELE_ARCHIVE_FAULTS", 6),
    );
    let outage = Duration::from_secs(setting("STELE_ARCHIVE_OUTAGE_SECONDS", 8));
    println!("STELE_ARCHIVE_SEED={seed}");
    let (mut s3, place) = S3::start().await;
    let place = place.encrypted();
    let mut cluster =
        Cluster::start(&[Program::Stele; 3], place.settings().log_level("info")).await;
    place.wait_for(1).await;
    let endpoints = format!("--endpoints={}", cluster.servers[0].url());
    place
        .stele(&["quota", "set", "few/", "--keys=3", &endpoints])
        .unwrap();
    enable_auth(&cluster.servers[0].client()).await;
    let load = Arc::new(Load {
        clients: Vec::from_iter(
            cluster
                .servers
                .iter()
                .map(|it| it.client().timeout(CALL_LIMIT)),
        ),
        is_over: false.into(),
        samples: Mutex::default(),
    });
    let running = tokio::spawn(load.clone().run(seed));

    let (mut random, mut back_at) = (random(seed), None);
    for fault in 0..faults {
        sleep(Duration::from_millis(random.random_range(0..1500))).await;
        if fault == faults / 3 {
            s3.kill();
            back_at = Some(Instant::now() + outage);
        } else if back_at.take_if(|at| *at < Instant::now()).is_some() {
            s3.restart(place.dir.path()).await;
        }
        let leader = cluster.leader().await;
        if random.random() {
            cluster.restart(leader, None).await;
        } else {
            cluster.servers[leader].pause();
            sleep(Duration::from_millis(2500)).await;
            cluster.servers[leader].resume();
        }
    }
    if let Some(at) = back_at {
        tokio::time::sleep_until(at.into()).await;
        s3.restart(place.dir.path()).await;
    }
    let wanted: usize = setting("STELE_ARCHIVE_SAMPLES", 10);
    let (wait, count) = (Wait::until("there are enough samples"), || {
        load.samples.lock().len()
    });
    while count() < wanted {
        wait.again(count()).await;
    }
    load.is_over.store(true, Relaxed);
    running.await.unwrap();
    let root = cluster.root(cluster.leader().await).await;
    root.must(put_request(&"last".into(), &"".into(), 0)).await;
    let last = state(&root).await;
    let line = place.wait_for(last.0).await;
    assert_eq!(place.lines().len(), 1, "{:#?}", place.lines());
    assert_eq!(place.restore(&[]), Ok(last), "{line}");

    let samples = std::mem::take(&mut *load.samples.lock());
    for number in 0..wanted {
        let (revision, hash, live) = &samples[number * samples.len() / wanted];
        assert_eq!(
            place.restore_revision(*revision),
            Ok((*revision, *hash)),
            "{line}"
        );
        std::fs::write(place.path("live.db"), live).unwrap();
        assert_eq!(
            contents(&place.path("restored.db")),
            contents(&place.path("live.db"))
        );
    }
    place.tool("verify", &["--all"]).unwrap();
    println!(
        "{wanted} of {} samples restored after {faults} faults: {line}",
        samples.len()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an S3 server; `make archive` runs it"]
async fn a_disaster_loses_only_the_last_writes() {
    let (_s3, mut place) = S3::start().await;
    let mut random = random(seed("STELE_ARCHIVE_SEED"));
    for disaster in 0..setting("STELE_ARCHIVE_DISASTERS", 2) {
        place.url = format!("s3://backup/{disaster}");
        let mut cluster = Cluster::start(&[Program::Stele; 3], place.settings()).await;
        place.wait_for(1).await;
        let mut writers = JoinSet::new();
        for server in &cluster.servers {
            writers.spawn(write_until_failure(server.client()));
        }
        sleep(Duration::from_millis(random.random_range(3000..4000))).await;
        cluster.kill_all();
        let killed_at = Instant::now();
        drop(cluster);

        let (restored, _) = place.restore(&[]).unwrap();
        let acknowledged = writers.join_all().await.concat();
        let lost = acknowledged
            .iter()
            .filter(|(revision, _)| *revision > restored);
        let lost_for = lost
            .map(|(_, at)| killed_at - *at)
            .max()
            .unwrap_or_default();
        let file = SnapshotFile::open(&place.path("restored.db"), true).unwrap();
        assert_eq!(file.status().unwrap().keys as i64, restored - 1);
        assert!(restored > 1, "no write is in the archive");
        // A busy machine can delay an upload at will, so the time is only reported.
        println!(
            "disaster {disaster}: the last {lost_for:.2?} are lost, after revision {restored}"
        );
    }
}

/// Returns the revision and the time of each acknowledged write.
async fn write_until_failure(client: Client) -> Vec<(i64, Instant)> {
    let mut acknowledged = Vec::new();
    loop {
        let key = rand::random::<u128>().to_string().into();
        match client
            .call(put_request(&key, &vec![1; 500].into(), 0))
            .await
        {
            Ok(response) => acknowledged.push((response.header.unwrap().revision, Instant::now())),
            Err(_) => return acknowledged,
        }
    }
}
