//! Tests that members on small volumes recover from a runaway client, which writes until it is
//! refused.
//!
//! A sole member without a prefix quota has the default options. The others have a disk reserve.
//!
//! In each cycle, the runaway client creates keys until it is refused, and its keys are then
//! deleted and compacted. If its prefix has a quota, the client also overwrites its keys first.
//! That produces more history than the store can hold. A second client, the bystander, writes at
//! the same time. To get a baseline, the bystander also writes during a quiet phase before each
//! cycle.

use std::cell::Cell;
use std::time::{Duration, Instant};

use stele::proto::client::space::space_client::SpaceClient;
use stele::proto::client::space::{Quota, QuotaSetRequest};
use tokio::time::{Interval, MissedTickBehavior, interval, sleep};

use crate::requests::{LARGE, NO_SPACE, WRITE_BYTES};
use crate::support::client::Client;
use crate::support::cluster::Cluster;
use crate::support::process::{Server, Settings};
use crate::support::settings::setting;
use crate::support::volume::Volume;
use crate::support::wait::Wait;

const WRITES_PER_MIB: usize = (1 << 20) / WRITE_BYTES;

#[tokio::test]
#[ignore = "mounts a volume"]
async fn one_member_without_prefix_quota() {
    run(1, false).await;
}

#[tokio::test]
#[ignore = "mounts a volume"]
async fn one_member_with_prefix_quota() {
    run(1, true).await;
}

#[tokio::test]
#[ignore = "mounts volumes"]
async fn three_members_without_prefix_quota() {
    run(3, false).await;
}

#[tokio::test]
#[ignore = "mounts volumes"]
async fn three_members_with_prefix_quota() {
    run(3, true).await;
}

async fn run(size: u64, has_quota: bool) {
    let mib = setting("STELE_SPACE_MIB", 400);
    let length = Duration::from_secs(setting("STELE_SPACE_SECONDS", 0));
    let volumes: Vec<_> = (0..size)
        .map(|number| Volume::new(mib + number * mib / 2))
        .collect();
    let place = |number: usize, member: &mut Server| {
        member.settings_mut().arguments.push(volumes[number].flag());
    };
    let mut settings = Settings::new(crate::subject());
    if size > 1 || has_quota {
        // Without this option, the member with the smallest disk would stop.
        settings = settings.argument(&format!(
            "--stele-disk-reserve-bytes={}",
            (mib << 20) * 2 / 3
        ));
        settings = settings.argument(&format!("--quota-backend-bytes={}", mib << 20));
    }
    if has_quota {
        settings = settings.argument("--stele-compact-when-full=always");
    }
    let programs = vec![settings.program; volumes.len()];
    let mut cluster = Cluster::start_with(&programs, settings, place).await;
    // The member with the smallest disk gets no requests.
    let largest = cluster.servers.last().unwrap();
    if has_quota {
        let quota = Some(Quota {
            prefix: "runaway/".into(),
            max_bytes: (mib << 20) as i64 / 20,
            max_keys: 0,
        });
        SpaceClient::new(largest.channel())
            .quota_set(QuotaSetRequest { quota })
            .await
            .unwrap();
    }
    let runaway = largest.client();
    let [mut calm, mut busy, mut churning] =
        [true, has_quota, has_quota].map(|is_protected| Bystander {
            client: largest.client(),
            volumes: &volumes,
            is_protected,
            latencies: Vec::new(),
            min_free_mib: u64::MAX,
        });
    let (begun, mut recoveries) = (Instant::now(), Vec::new());
    while recoveries.is_empty() || begun.elapsed() < length {
        let phase = (length / 2).min(Duration::from_secs(60));
        calm.during(sleep(phase)).await;
        let overwrites = usize::from(has_quota) * mib as usize * WRITES_PER_MIB * 2 / 5;
        // A full disk's first alarm may end when the member has trimmed its log.
        let insistence = match size == 1 && !has_quota {
            true => phase.max(Duration::from_secs(2)),
            false => phase,
        };
        let cycle = async {
            let groups = busy.during(fill(&runaway, has_quota, insistence)).await?;
            churning
                .during(overwrite_and_delete(&runaway, groups, overwrites))
                .await
        };
        let outcome = cycle.await;
        for member in &mut cluster.servers {
            assert!(member.is_running(), "{outcome:?}");
        }
        recoveries.push(outcome.unwrap_or_else(|error| panic!("{error}")));
    }
    let (calm_p99, busy_p99) = (calm.p99(), busy.p99());
    let slowest = *recoveries.iter().max().unwrap();
    let min_free_mib = busy.min_free_mib.min(churning.min_free_mib);
    println!(
        "{size} members, prefix quota {has_quota}: {} cycles, at least {} MiB free, slowest \
         recovery {slowest:.1?}, p99 {calm_p99:.1?} calm and {busy_p99:.1?} beside the runaway",
        recoveries.len(),
        min_free_mib
    );
    if has_quota {
        // This p99 is only printed, not checked. Overwrites stay within the quota, so they slow
        // down the bystander like any other load.
        println!("p99 beside its overwrites: {:.1?}", churning.p99());
    }
    assert!(min_free_mib > 0);
    if !length.is_zero() {
        assert!(slowest < Duration::from_secs(5));
        assert!(!has_quota || busy_p99 <= 2 * calm_p99);
    }
}

fn pace() -> Interval {
    let rate = setting("STELE_SPACE_MIB_PER_SECOND", 50) * WRITES_PER_MIB as u32;
    let mut pace = interval(Duration::from_secs(1) / rate);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    pace
}

/// Creates keys until the server refuses them, then keeps trying for at least `insistence`. Returns
/// the number of accepted writes.
async fn fill(client: &Client, has_quota: bool, insistence: Duration) -> Result<usize, String> {
    let mut pace = pace();
    let expected = if has_quota {
        "stele: prefix quota exceeded"
    } else {
        NO_SPACE
    };
    let value_bytes = setting("STELE_SPACE_VALUE_BYTES", LARGE);
    let (mut groups, mut refusals) = (0, 0);
    while refusals < 300 || pace.period() * refusals < insistence {
        pace.tick().await;
        match client.write(groups, value_bytes).await {
            Ok(()) => {
                groups += 1;
                refusals = 0;
            }
            Err(status) if status.message().starts_with(expected) => refusals += 1,
            Err(status) => return Err(format!("after {} MiB: {status}", groups / WRITES_PER_MIB)),
        }
    }
    Ok(groups)
}

/// Returns the time from the compaction to the next successful write.
async fn overwrite_and_delete(
    client: &Client,
    groups: usize,
    overwrites: usize,
) -> Result<Duration, String> {
    let mut pace = pace();
    let value_bytes = setting("STELE_SPACE_VALUE_BYTES", LARGE);
    for number in 0..overwrites {
        pace.tick().await;
        let written = client.write(number % groups, value_bytes).await;
        written.map_err(|status| format!("overwrite {number}: {status}"))?;
    }
    assert_eq!(
        client.count_at(0).await.unwrap(),
        groups * WRITE_BYTES / value_bytes
    );
    match client.delete_prefix("runaway/").await {
        Ok(revision) => client.compact(revision).await,
        Err(refusal) => {
            assert!(refusal.message().contains("delete fewer keys"), "{refusal}");
            delete_in_parts(client, groups).await;
        }
    }
    Ok(client.wait_for_room().await)
}

/// Follows docs/operate/space.md. Many small values need more room than a full disk has.
async fn delete_in_parts(client: &Client, groups: usize) {
    let revision = client.delete_prefix("nothing/").await.unwrap();
    client.compact(revision).await;
    for thousand in 0..groups.div_ceil(1000) {
        let part = format!("runaway/{thousand:03}");
        let wait = Wait::until("a part is deleted").every_ms(50);
        while let Err(status) = client.delete_prefix(&part).await {
            wait.again(status).await;
        }
        let revision = client.delete_prefix("nothing/").await.unwrap();
        client.compact(revision).await;
    }
}

struct Bystander<'a> {
    client: Client,
    volumes: &'a [Volume],
    /// If true, all of the bystander's puts must succeed.
    is_protected: bool,
    latencies: Vec<Duration>,
    min_free_mib: u64,
}

impl Bystander<'_> {
    async fn during<T>(&mut self, phase: impl Future<Output = T>) -> T {
        let has_ended = Cell::new(false);
        let writing = async {
            while !has_ended.get() {
                let begun = Instant::now();
                match self.client.put_bystander().await {
                    Ok(_) => self.latencies.push(begun.elapsed()),
                    Err(status) => assert!(!self.is_protected, "the bystander got {status}"),
                }
                let free = self
                    .volumes
                    .iter()
                    .map(|volume| volume.free_mib() + volume.reserve_mib());
                self.min_free_mib = free.fold(self.min_free_mib, u64::min);
                sleep(Duration::from_millis(20)).await;
            }
        };
        let phase = async {
            let outcome = phase.await;
            has_ended.set(true);
            outcome
        };
        tokio::join!(writing, phase).1
    }

    fn p99(&mut self) -> Duration {
        self.latencies.sort();
        self.latencies[self.latencies.len() * 99 / 100]
    }
}
