//! Writes that take seconds to apply on every member, while small reads keep arriving.
//!
//! Such a write is a transaction whose compares each scan many keys. It stands in for a large
//! deletion or a stall of the store. Its size adapts to the speed of the server and the machine.

use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use stele::proto::client::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use stele::proto::client::etcdserverpb::{Compare, TxnRequest};
use tokio_stream::wrappers::IntervalStream;
use tokio_util::sync::CancellationToken;

use super::scene::{LEADER, Scene, key};
use crate::support::operation::Change;
use crate::support::process::Settings;
use crate::support::requests::{get_request, op, txn_request};

const SCANNED_KEYS: usize = 1_000;

/// The most compares that fit into the request size that [`prepare`] allows.
const MAX_SCANS: usize = 300_000;

pub fn prepare(settings: Settings) -> Settings {
    settings
        .argument(&format!("--max-txn-ops={MAX_SCANS}"))
        .argument("--max-request-bytes=10000000")
}

pub async fn impose(scene: &Scene<'_>) -> String {
    // Both servers fail a call after this time. A slow write must stay below it.
    let request_timeout = Duration::from_millis(5_000 + 2 * scene.scale.election_ms);
    let goal = request_timeout.mul_f64(0.65);
    let put = |number| op(&Change::put(key(&format!("scan/{number:04}")), "v", 0));
    let keys = txn_request((0..SCANNED_KEYS).map(put));
    scene.client(LEADER).must(keys).await;

    let done = CancellationToken::new();
    let (longest, ()) = tokio::join!(write_slowly(scene, goal, &done), read_often(scene, &done));
    let effect = format!("longest apply {:.1} s", longest.as_secs_f64());
    // On a busy machine a write can overshoot. Calls then time out on any server.
    if longest > request_timeout.mul_f64(0.9) {
        scene.tally.borrow_mut().are_timeouts_excused = true;
        return format!("{effect}, which excuses timeouts");
    }
    effect
}

/// Returns the time of the slowest write, which is at least three quarters of `goal`.
async fn write_slowly(scene: &Scene<'_>, goal: Duration, done: &CancellationToken) -> Duration {
    /// The time of a short write says little about a long one, so the size grows in steps.
    const MAX_GROWTH: f64 = 6.0;
    let members = scene.healthy.iter();
    let clients: Vec<_> = members.map(|member| scene.client(*member)).collect();
    let (mut scans, mut longest) = (16, Duration::ZERO);
    // A write that begins just before the row is over would only make it longer.
    while longest < goal.mul_f64(0.75) || scene.started.elapsed() + goal < scene.scale.duration {
        assert!(scans <= MAX_SCANS, "no write is slow enough: {longest:?}");
        let started = Instant::now();
        scene.call(&clients[LEADER], slow_write(scans)).await;
        // A linearizable read returns once its member has applied the write.
        let reads = clients.iter().map(|client| client.must(get_request("any")));
        join_all(reads).await;
        let time = started.elapsed();
        longest = longest.max(time);
        let growth = goal.div_duration_f64(time).min(MAX_GROWTH);
        scans = (scans as f64 * growth).ceil() as usize;
        // Let the waiting calls finish, so that none waits for two slow writes.
        tokio::time::sleep(time / 4).await;
    }
    done.cancel();
    longest
}

fn slow_write(scans: usize) -> TxnRequest {
    let scan = Compare {
        result: CompareResult::Greater.into(),
        target: CompareTarget::Version.into(),
        key: key("scan/"),
        range_end: key("scan0"),
        target_union: Some(TargetUnion::Version(0)),
    };
    TxnRequest {
        compare: vec![scan; scans],
        ..txn_request([op(&Change::put(key("slow"), "v", 0))])
    }
}

/// Sends 200 reads a second without waiting for responses, so that they pile up behind the write.
async fn read_often(scene: &Scene<'_>, done: &CancellationToken) {
    let client = scene.client(LEADER);
    let mut ticks = tokio::time::interval(Duration::from_millis(5));
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let read = |_| async { drop(scene.call(&client, get_request("any")).await) };
    let ticks = IntervalStream::new(ticks).take_until(done.cancelled());
    ticks.for_each_concurrent(None, read).await;
}
