//! Gives etcd and stele equal volumes and the same random steps. While etcd accepts a write or has
//! a revision, stele must too, and it must lose no acknowledged write.
//!
//! Each request goes to etcd first, and to stele only if etcd has applied it, so both have the same
//! revisions. When etcd runs out of space, the test does what an operator would, and goes on. A
//! round ends after its steps, or when etcd cannot go on. A seed repeats the steps, but not the
//! timing of the servers' background work.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{Rng as _, RngCore as _};
use stele::internals::storage::keys::prefix_end;
use stele::proto::client::etcdserverpb::alarm_request::AlarmAction;
use stele::proto::client::etcdserverpb::{
    DefragmentRequest, HashRequest, RangeRequest, RangeResponse, TxnRequest,
};
use tonic::{Code, Result, Status};

use crate::requests::NO_SPACE;
use crate::support::client::Client;
use crate::support::operation::Change;
use crate::support::process::{Program, Server, Settings};
use crate::support::requests::{get_request, op, put_if_unchanged, txn_request};
use crate::support::settings::{is_set, pick, random, seed_or};
use crate::support::volume::Volume;
use crate::support::wait::PATIENCE;

const STEPS: usize = 60;

/// The keys are in this many folders. A deletion removes a folder, or a tenth of it.
const FOLDERS: usize = 4;

/// etcd's default limits are 128 operations and 1.5 MiB.
const MAX_TXN_OPS: usize = 128;
const MAX_TXN_BYTES: usize = 1 << 20;

/// Values are slices of one of these.
const SOURCE_BYTES: usize = 8 << 20;
static SOURCES: LazyLock<[Bytes; 2]> = LazyLock::new(|| {
    let mut noise = vec![0; SOURCE_BYTES];
    random(0).fill_bytes(&mut noise);
    [noise.into(), b"compress".repeat(SOURCE_BYTES / 8).into()]
});

#[tokio::test]
#[ignore = "mounts volumes and needs real etcd"]
async fn stele_has_room_and_history_while_etcd_has() {
    let first = seed_or("STELE_SPACE_SEED", 1);
    let rounds = if is_set("STELE_SPACE_SEED") { 1 } else { 3 };
    for seed in first..first + rounds {
        let mut round = Round::start(seed).await;
        for number in 0..STEPS {
            let step = Step::draw(&mut round.random);
            let (etcd, stele) = (round.etcd.volume.free_mib(), round.stele.volume.free_mib());
            println!("{number}: etcd has {etcd} MiB free, stele {stele}: {step:?}");
            if let Err(EtcdIsFull(reason)) = round.take(step).await {
                println!("etcd cannot go on: {reason:.200}");
                break;
            }
        }
        round.restart_stele().await;
    }
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Write {
        folder: usize,
        /// The writes cycle through this many keys, so a small number means overwrites.
        keys: usize,
        value_bytes: usize,
        is_compressible: bool,
        txns: usize,
    },
    Delete {
        folder: usize,
        tenth: Option<usize>,
    },
    /// Compacts this percentage of the remaining revisions.
    Compact(i64),
    Defragment,
    /// The neighbour adds a file to both volumes, which leaves this many MiB on etcd's.
    Fill(u64),
    MakeRoom,
    /// Kills stele and starts it again.
    Restart,
}

impl Step {
    fn draw(random: &mut StdRng) -> Step {
        let folder = random.random_range(0..FOLDERS);
        match random.random_range(0..20) {
            0..10 => Step::Write {
                folder,
                keys: pick(random, &[1, 200, 5_000, 1_000_000]),
                // stele stores values of 1 KiB or more apart from their keys.
                value_bytes: pick(random, &[60, 1_000, 1_000, 1_100, 20_000, 500_000]),
                is_compressible: random.random_ratio(1, 4),
                txns: random.random_range(1..=16),
            },
            10..12 => Step::Delete {
                folder,
                tenth: random.random_bool(0.5).then(|| random.random_range(0..10)),
            },
            12..14 => Step::Compact(pick(random, &[10, 50, 100])),
            14 => Step::Defragment,
            15..18 => Step::Fill(pick(random, &[1, 10, 40, 100])),
            18 => Step::MakeRoom,
            _ => Step::Restart,
        }
    }
}

/// Ends a round. It is no failure.
struct EtcdIsFull(String);

/// A sole member. The server is dropped before its volume.
struct Member {
    client: Client,
    server: Server,
    volume: Volume,
}

impl Member {
    async fn start(program: Program, volume_mib: u64, quota_mib: u64) -> Member {
        let volume = Volume::new(volume_mib);
        // A quota of 0 selects the default.
        let quota = format!("--quota-backend-bytes={}", quota_mib << 20);
        let settings = Settings::new(program).argument(&volume.flag());
        let server = Server::start(settings.argument(&quota)).await;
        Member {
            client: server.client().timeout(PATIENCE),
            server,
            volume,
        }
    }

    async fn restart(&mut self) -> Result<(), String> {
        self.server.kill();
        self.server.spawn();
        self.server.wait_until_ready().await?;
        self.client = self.server.client().timeout(PATIENCE);
        Ok(())
    }

    async fn txn(&self, request: TxnRequest) -> Result<i64> {
        let response = self.client.call(request).await?;
        Ok(response.header.unwrap().revision)
    }

    async fn read(&self, prefix: &str, revision: i64) -> Result<RangeResponse> {
        let request = RangeRequest {
            range_end: prefix_end(prefix.as_bytes()).unwrap().into(),
            revision,
            ..get_request(prefix.to_owned())
        };
        self.client.call(request).await
    }

    async fn defragment(&self) -> Result<()> {
        self.client.call(DefragmentRequest {}).await.map(drop)
    }
}

struct Round {
    seed: u64,
    random: StdRng,
    etcd: Member,
    stele: Member,
    is_filled: bool,
    /// The keys and values that stele has acknowledged, and the revision of the last change.
    keys: BTreeMap<Bytes, Bytes>,
    revision: i64,
    /// The oldest revision that both servers must have.
    first_revision: i64,
    puts: usize,
}

impl Round {
    async fn start(seed: u64) -> Round {
        let mut random = random(seed);
        let volume_mib = pick(&mut random, &[300, 400, 600]);
        let quota_mib = pick(&mut random, &[0, 0, 24, 64]);
        println!("STELE_SPACE_SEED={seed}: volumes of {volume_mib} MiB, quota {quota_mib} MiB");
        let start = |program| Member::start(program, volume_mib, quota_mib);
        let (etcd, stele) = tokio::join!(start(Program::Etcd), start(Program::Stele));
        Round {
            seed,
            random,
            etcd,
            stele,
            is_filled: false,
            keys: BTreeMap::new(),
            revision: 1,
            first_revision: 1,
            puts: 0,
        }
    }

    async fn take(&mut self, step: Step) -> Result<(), EtcdIsFull> {
        match step {
            Step::Write {
                folder,
                keys,
                value_bytes,
                is_compressible,
                txns,
            } => {
                let source = &SOURCES[usize::from(is_compressible)];
                let ops = (MAX_TXN_BYTES / value_bytes).min(MAX_TXN_OPS).min(keys);
                // Small values need more transactions to take noticeable space.
                let txns = txns * (MAX_TXN_BYTES / (ops * value_bytes)).min(6);
                let mut offsets = random(self.random.random());
                for _ in 0..txns {
                    let put = |number: usize| {
                        let key = format!("{folder}/{}/{}", number % keys % 10, number % keys);
                        let at = offsets.random_range(0..SOURCE_BYTES - value_bytes);
                        Change::put(key, source.slice(at..at + value_bytes), 0)
                    };
                    let puts = Vec::from_iter((self.puts..self.puts + ops).map(put));
                    self.puts += ops;
                    if !self.write(puts).await? {
                        self.free_quota(folder).await?;
                        break;
                    }
                }
            }
            Step::Delete { folder, tenth } => self.delete(folder, tenth).await?,
            Step::Compact(percent) => self.compact(percent).await?,
            Step::Defragment => self.defragment().await?,
            Step::Fill(left_mib) => {
                let mib = self.etcd.volume.free_mib().saturating_sub(left_mib);
                self.etcd.volume.occupy(mib);
                self.stele.volume.occupy(mib);
                self.is_filled = true;
                // Without a pause, the next steps might end before stele has measured its disk.
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            Step::MakeRoom => self.make_room().await,
            Step::Restart => self.restart_stele().await,
        }
        self.compare_history().await
    }

    /// Returns false if etcd is at its quota.
    async fn write(&mut self, changes: Vec<Change>) -> Result<bool, EtcdIsFull> {
        let request = txn_request(changes.iter().map(op));
        let answer = self.etcd.txn(request.clone()).await;
        let is_at_quota = matches!(&answer, Err(status) if status.message() == NO_SPACE);
        let revision = match answer {
            Ok(revision) => revision,
            // etcd may have applied the write despite its error.
            Err(status) => match self.revive_etcd(status).await? {
                revision if revision == self.revision => return Ok(!is_at_quota),
                revision => revision,
            },
        };
        match self.stele.txn(request.clone()).await {
            Ok(acknowledged) => assert_eq!(acknowledged, revision, "seed {}", self.seed),
            Err(status) if status.code() == Code::ResourceExhausted => {
                self.confirm_room_in_etcd(request).await?;
                self.fail(&format!("only stele refuses a write: {status}"));
            }
            Err(status) => self.fail(&format!("a write fails: {status}")),
        }
        self.revision = revision;
        for change in changes {
            match change {
                Change::Put { key, value, .. } => drop(self.keys.insert(key, value)),
                Change::Delete { key, end } => self.keys.retain(|it, _| *it < key || *it >= end),
            }
        }
        Ok(!is_at_quota)
    }

    /// etcd notices its quota or a full disk only when it commits, up to 100 ms after a write. So
    /// make it commit, and ask whether it would accept the request again.
    async fn confirm_room_in_etcd(&mut self, request: TxnRequest) -> Result<(), EtcdIsFull> {
        let without_effect = TxnRequest {
            success: request.success,
            ..put_if_unchanged(&"absent".into(), 1, &Bytes::new())
        };
        let confirm = async {
            self.etcd.client.call(HashRequest {}).await?;
            self.etcd.txn(without_effect).await.map(drop)
        };
        let confirmed = confirm.await;
        confirmed.map_err(|status| EtcdIsFull(status.to_string()))
    }

    async fn delete(&mut self, folder: usize, tenth: Option<usize>) -> Result<(), EtcdIsFull> {
        let key = tenth.map_or(format!("{folder}/"), |tenth| format!("{folder}/{tenth}/"));
        let end = prefix_end(key.as_bytes()).unwrap().into();
        let key = key.into();
        self.write(vec![Change::Delete { key, end }]).await?;
        Ok(())
    }

    async fn compact(&mut self, percent: i64) -> Result<(), EtcdIsFull> {
        let revision = self.first_revision + (self.revision - self.first_revision) * percent / 100;
        if revision == self.first_revision {
            return Ok(());
        }
        self.first_revision = revision;
        if let Err(status) = self.etcd.client.try_compact(revision).await {
            self.revive_etcd(status).await?;
        }
        if let Err(status) = self.stele.client.try_compact(revision).await {
            self.fail(&format!("a compaction fails: {status}"));
        }
        Ok(())
    }

    /// stele gets the request even if etcd has failed. It may fail too, but must not stop.
    async fn defragment(&mut self) -> Result<(), EtcdIsFull> {
        match (self.etcd.defragment().await, self.stele.defragment().await) {
            (Ok(()), Ok(())) => {}
            (Ok(()), Err(status)) => self.fail(&format!("a defragmentation fails: {status}")),
            (Err(status), _) => drop(self.revive_etcd(status).await?),
        }
        Ok(())
    }

    /// etcd's documented recovery from NOSPACE.
    async fn free_quota(&mut self, folder: usize) -> Result<(), EtcdIsFull> {
        println!("etcd is at its quota");
        self.make_room().await;
        self.delete(folder, None).await?;
        self.compact(100).await?;
        self.defragment().await?;
        for member_id in self.etcd.client.alarm(AlarmAction::Get, 0).await {
            let client = &self.etcd.client;
            client.alarm(AlarmAction::Deactivate, member_id).await;
        }
        Ok(())
    }

    /// Called after an error of etcd. If etcd has stopped, removes the neighbour's file and starts
    /// etcd again. Returns its revision.
    async fn revive_etcd(&mut self, error: Status) -> Result<i64, EtcdIsFull> {
        println!("etcd fails: {:.200}", error.message());
        if self.etcd.read("absent", 0).await.is_err() {
            self.make_room().await;
            self.etcd.restart().await.map_err(EtcdIsFull)?;
        }
        let response = self.etcd.read("absent", 0).await;
        let response = response.map_err(|status| EtcdIsFull(status.to_string()))?;
        Ok(response.header.unwrap().revision)
    }

    /// The neighbour removes its file. If that file has raised stele's alarm, the alarm must clear.
    async fn make_room(&mut self) {
        if std::mem::take(&mut self.is_filled) {
            self.etcd.volume.make_room();
            self.stele.volume.make_room();
            self.stele.client.wait_for_alarm(false).await;
        }
    }

    /// Compares a part of the keys at the oldest revision and at a random one.
    async fn compare_history(&mut self) -> Result<(), EtcdIsFull> {
        let folder = self.random.random_range(0..FOLDERS);
        let prefix = format!("{folder}/{}/", self.random.random_range(0..10));
        let percent = self.random.random_range(0..=100);
        let later = (self.revision - self.first_revision) * percent / 100;
        for revision in [self.first_revision, self.first_revision + later] {
            let expected = match self.etcd.read(&prefix, revision).await {
                Ok(response) => response.kvs,
                Err(status) => return self.revive_etcd(status).await.map(drop),
            };
            match self.stele.read(&prefix, revision).await {
                Ok(response) if response.kvs == expected => {}
                Ok(_) => self.fail(&format!("{prefix} differs at revision {revision}")),
                Err(status) => self.fail(&format!("revision {revision} is gone: {status}")),
            }
        }
        Ok(())
    }

    /// Also checks that stele has exactly the acknowledged keys and values.
    async fn restart_stele(&mut self) {
        if !self.stele.server.is_running() {
            self.fail("stele has stopped");
        }
        if let Err(reason) = self.stele.restart().await {
            self.fail(&reason);
        }
        let mut found = Vec::new();
        for folder in 0..FOLDERS {
            let response = self.stele.read(&format!("{folder}/"), 0).await.unwrap();
            found.extend(response.kvs);
        }
        if !found.iter().map(|kv| (&kv.key, &kv.value)).eq(&self.keys) {
            self.fail("the keys differ from the acknowledged writes");
        }
    }

    fn fail(&self, problem: &str) -> ! {
        let (etcd, stele) = (self.etcd.volume.free_mib(), self.stele.volume.free_mib());
        let (seed, log) = (self.seed, self.stele.server.log_tail());
        panic!("STELE_SPACE_SEED={seed}: {problem}\netcd has {etcd} MiB free, stele {stele}\n{log}")
    }
}
