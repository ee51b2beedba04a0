//! Without `auto`, a member that has lost its store, its directory or a part of its log does
//! not act as if nothing were missing.

use std::fs;
use std::path::Path;

use tokio::time::sleep;

use super::files::{self, SEGMENT};
use super::keys::Keys;
use super::member::{self, OPPORTUNITY, check_keys, defaults, start_filled, wait_for_voters};
use crate::support::child::Command;
use crate::support::cluster::Cluster;
use crate::support::cluster::agreement::{printed, run_stele};
use crate::support::process::{Program, Server};
use crate::support::wait::Wait;

/// The members after [`crash_after_late_writes`]. `BEHIND` lacks the keys of `LATE`.
const INTACT: usize = 0;
const VICTIM: usize = 1;
const BEHIND: usize = 2;
const LATE: Keys = Keys {
    count: 40,
    value_bytes: 100,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make repair` runs it"]
async fn a_lost_store_is_not_founded_again_over_its_log() {
    let mut cluster = start_restored().await;
    let ids = wait_for_voters(&mut cluster).await;
    LATE.write(&cluster.root(VICTIM).await).await;
    cluster.kill_all();
    files::empty(&cluster.servers[VICTIM]);
    cluster.servers[VICTIM].spawn();
    sleep(OPPORTUNITY).await;
    cluster.servers[INTACT].spawn();
    cluster.servers[BEHIND].spawn();
    assert_eq!(wait_for_voters(&mut cluster).await, ids);
    check_keys(&cluster).await;
    LATE.check(&cluster.root(VICTIM).await).await;
}

/// Restores three members from a snapshot, so that their logs lack the keys. Each log is outside
/// its data directory.
async fn start_restored() -> Cluster {
    let source = start_filled(1, defaults()).await;
    let file = source.servers[0].data_dir().with_file_name("snapshot");
    let saved = run_stele(
        &format!("snapshot save {}", file.display()),
        &source.urls(),
        false,
    )
    .await;
    assert!(saved.status.success(), "{}", printed(&saved));
    let restore = |_, server: &mut Server| {
        let member = server.settings_mut().membership.clone().unwrap();
        let wal_dir = format!(
            "--wal-dir={}",
            server.data_dir().with_file_name("wal").display()
        );
        let restored = Command::new(Program::Stele.path())
            .args(["snapshot", "restore", file.to_str().unwrap(), &wal_dir])
            .arg(format!("--data-dir={}", server.data_dir().display()))
            .args([
                "--name",
                &member.name,
                "--initial-cluster",
                &member.initial_cluster,
            ])
            .args(["--initial-advertise-peer-urls", &member.advertised_peer_url])
            .output()
            .unwrap();
        assert!(restored.status.success(), "{}", printed(&restored));
        server.settings_mut().arguments.push(wal_dir);
    };
    Cluster::start_with(&[Program::Stele; 3], defaults(), restore).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make repair` runs it"]
async fn a_sole_member_without_its_store_names_the_restore() {
    let mut cluster = start_filled(1, defaults()).await;
    let server = &mut cluster.servers[0];
    server.stop().await;
    let state = server.data_dir().join("member/snap/state");
    fs::remove_dir_all(state).unwrap();
    let segments = files::of_kind(server, SEGMENT);
    // The first refusal must leave nothing that lets the second start succeed.
    for _ in 0..2 {
        member::spawn(server)
            .wait_for_refusal(server, &["stele snapshot restore"])
            .await;
    }
    assert_eq!(files::of_kind(server, SEGMENT), segments);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make repair` runs it"]
async fn a_member_with_a_truncated_log_starts_only_by_force() {
    shorten_log(|path, _, offset| files::truncate(path, offset).unwrap()).await;
}

/// After a lost write, a sector has its previous content: some records, and then zeros.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make repair` runs it"]
async fn a_member_with_a_hole_in_its_log_starts_only_by_force() {
    const SECTOR_BYTES: usize = 512;
    let punch = |path: &Path, content: &[u8], offset| {
        let mut frame = 0;
        while frame < offset || !(1..SECTOR_BYTES - 32).contains(&(frame % SECTOR_BYTES)) {
            let length = u32::from_le_bytes(*content[frame..].first_chunk().unwrap());
            frame += 8 + (length as usize).next_multiple_of(8);
        }
        files::overwrite(path, frame, &[0; SECTOR_BYTES][frame % SECTOR_BYTES..]).unwrap();
    };
    shorten_log(punch).await;
}

/// `damage` gets the last segment, its content, and an offset in the middle put of [`LATE`].
async fn shorten_log(damage: impl Fn(&Path, &[u8], usize)) {
    let mut cluster = crash_after_late_writes().await;
    cluster.servers[BEHIND].spawn();
    let server = &mut cluster.servers[VICTIM];
    let segment = files::of_kind(server, SEGMENT).pop().unwrap();
    let content = fs::read(&segment).unwrap();
    let offset = files::find(&content, &LATE.value(LATE.middle())).next();
    damage(&segment, &content, offset.unwrap());
    let parts = [segment.to_str().unwrap(), "auto", "--force-new-cluster"];
    let converted = printed(&server.convert_command().output().unwrap());
    assert!(converted.contains("is damaged at byte"), "{converted}");
    // The first refusal must not remove the evidence.
    for _ in 0..2 {
        member::spawn(server).wait_for_refusal(server, &parts).await;
    }
    cluster.restart(INTACT, None).await;
    LATE.check(&cluster.root(BEHIND).await).await;

    cluster.force_new(VICTIM).await;
    cluster.restart(VICTIM, None).await;
    check_keys(&cluster).await;
    let count = LATE.middle();
    Keys { count, ..LATE }
        .check(&cluster.root(VICTIM).await)
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make repair` runs it"]
async fn a_wiped_member_does_not_vote_a_write_away() {
    let mut cluster = crash_after_late_writes().await;
    files::empty(&cluster.servers[VICTIM]);
    let log = member::spawn(&mut cluster.servers[VICTIM]);
    let wait = Wait::until("the member has taken its silent peers for new ones");
    while files::of_kind(&cluster.servers[VICTIM], SEGMENT).is_empty() {
        wait.again(()).await;
    }
    cluster.servers[BEHIND].spawn();
    let server = &mut cluster.servers[VICTIM];
    log.wait_for_refusal(server, &["has already been bootstrapped"])
        .await;
    // The member remembers it while no peer is there to tell.
    cluster.servers[BEHIND].kill();
    let server = &mut cluster.servers[VICTIM];
    member::spawn(server)
        .wait_for_refusal(server, &["auto"])
        .await;
    cluster.servers[BEHIND].spawn();
    cluster.restart(INTACT, None).await;
    LATE.check(&cluster.root(BEHIND).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make repair` runs it"]
async fn running_members_repair_their_logs_under_the_same_ids() {
    let mut cluster = start_filled(3, defaults().argument("--stele-scrub-period=1s")).await;
    let ids = wait_for_voters(&mut cluster).await;
    let damages: [fn(&Path); 3] = [
        |path| files::overwrite(path, 10_000, b"damage").unwrap(),
        |path| files::truncate(path, 10_000).unwrap(),
        |path| fs::remove_file(path).unwrap(),
    ];
    for (server, damage) in cluster.servers.iter().zip(damages) {
        damage(&files::of_kind(server, SEGMENT).pop().unwrap());
    }
    for server in &cluster.servers {
        member::wait_for_metric(server, r#"stele_repairs_total{kind="log"}"#, 1).await;
    }
    cluster.restart_all().await;
    assert_eq!(wait_for_voters(&mut cluster).await, ids);
    check_keys(&cluster).await;
}

/// Two members acknowledge the puts of [`LATE`] while the third is down. Then both are killed.
async fn crash_after_late_writes() -> Cluster {
    let mut cluster = start_filled(3, defaults()).await;
    cluster.lead(INTACT).await;
    cluster.servers[BEHIND].kill();
    let client = cluster.root(INTACT).await;
    for number in 0..LATE.count {
        client.must(LATE.put_request([number])).await;
    }
    cluster.kill_all();
    cluster
}
