//! Tests what the passes of a start observe, also if the directory changes between or during them.

use std::fs;
use std::sync::Arc;
use std::time::Instant;

use tokio_util::sync::CancellationToken;

use super::host::{Host, founder, record_learner, record_peers};
use crate::node::StartMode;
use crate::node::opening::decision::{ClusterState, DiskState, Evidence, FaultKind, PassHistory};
use crate::node::opening::{Startup, directory};
use crate::node::repair::WaitLogLimit;
use crate::node::repair::fetching::FetchRetries;

/// With this option, the grace period outlasts any test.
const LONG_GRACE: &str = "--election-timeout=50000";

fn startup(host: &Host) -> Startup {
    Startup {
        config: Arc::new(host.config.clone()),
        mode: StartMode::Process,
        began: Instant::now(),
        waiting: CancellationToken::new(),
        history: PassHistory::default(),
        last_read: None,
        contact: None,
        planned: None,
        from_archive: None,
        has_asked_to_replace: false,
        fetch_retries: FetchRetries::default(),
        damage_log: WaitLogLimit::default(),
        refusal_log: WaitLogLimit::default(),
        wait_log: WaitLogLimit::default(),
    }
}

async fn observe(startup: &mut Startup) -> (DiskState, Evidence) {
    let dir = directory::lock(&startup.config).unwrap();
    let pass = startup.observe(dir).await.unwrap();
    (pass.finding.disk, pass.evidence)
}

/// Makes the path of the host's directory lead to that of `volume`, as a mount does.
fn mount(volume: &Host, host: &Host) {
    let data_dir = &host.config.data_dir;
    fs::rename(data_dir, data_dir.with_file_name("below")).unwrap();
    fs::rename(&volume.config.data_dir, data_dir).unwrap();
}

/// A host with the data of another member than the tests create.
fn volume_with_data() -> Host {
    let volume = Host::new("");
    drop(volume.create(&founder(1, 3)));
    volume
}

#[tokio::test]
async fn a_fault_that_may_pass_gets_the_grace_period() {
    let host = Host::new(LONG_GRACE);
    drop(host.create(&founder(0, 1)));
    fs::remove_file(host.last_segment()).unwrap();

    let mut startup = startup(&host);
    let unreadable = DiskState::BadLog(FaultKind::Unreadable);
    for evidence in [Evidence::Once, Evidence::Twice, Evidence::Twice] {
        assert_eq!(observe(&mut startup).await, (unreadable, evidence));
    }
}

#[tokio::test]
async fn an_empty_directory_gets_the_grace_period_and_a_mount_begins_it_again() {
    let host = Host::new(LONG_GRACE);
    let mut startup = startup(&host);
    for evidence in [Evidence::Once, Evidence::Twice, Evidence::Twice] {
        assert_eq!(observe(&mut startup).await, (DiskState::Empty, evidence));
    }

    let volume = Host::new("");
    fs::create_dir(&volume.config.data_dir).unwrap();
    mount(&volume, &host);
    assert_eq!(
        observe(&mut startup).await,
        (DiskState::Empty, Evidence::Once)
    );
}

#[tokio::test]
async fn a_member_asks_for_no_repair_if_it_leaves_its_peers_or_has_used_up_its_repairs() {
    for (args, expected) in [
        ("", ClusterState::Unknown),
        ("--force-new-cluster", ClusterState::CannotHelp),
        ("--stele-max-repairs=0", ClusterState::CannotHelp),
    ] {
        let host = Host::new(args);
        record_peers(&host.create(&founder(0, 3)), 3);
        fs::remove_dir_all(host.path("snap/state")).unwrap();

        let dir = directory::lock(&host.config).unwrap();
        let pass = startup(&host).observe(dir).await.unwrap();
        assert_eq!(pass.finding.cluster, expected, "{args}");
    }
}

/// With `auto`, it would otherwise wait forever for a leader, and never name the way out.
#[tokio::test]
async fn a_sole_voter_with_a_truncated_log_does_not_wait_for_its_learners() {
    let host = Host::new("");
    let opened = host.create(&founder(0, 1));
    record_learner(&opened);
    drop(opened);
    let segment = fs::read(host.last_segment()).unwrap();
    let last_byte = segment.iter().rposition(|byte| *byte != 0).unwrap();
    fs::write(host.last_segment(), &segment[..last_byte]).unwrap();

    let dir = directory::lock(&host.config).unwrap();
    let pass = startup(&host).observe(dir).await.unwrap();
    assert_eq!(pass.finding.disk, DiskState::BadLog(FaultKind::Corrupt));
    assert_eq!(pass.finding.cluster, ClusterState::CannotHelp);
}

/// Otherwise the member would have its former id removed, and then fail to create its log.
#[test]
fn an_empty_member_that_cannot_write_its_log_gets_no_further_than_the_inspection() {
    // Not even root can create a file in this folder.
    let host = Host::new("--wal-dir=/proc");
    let error = host.inspect().err().unwrap();
    assert!(error.to_string().contains("/proc"), "{error}");
}

#[test]
fn no_member_is_created_if_a_volume_was_mounted_since_the_inspection() {
    let host = Host::new("");
    let inspection = host.inspect().unwrap();

    let volume = volume_with_data();
    mount(&volume, &host);
    assert!(host.destination(inspection).is_none());
    assert_eq!(host.open().identity, founder(1, 3).identity);
}

#[test]
fn no_member_is_created_if_data_was_moved_in_since_the_inspection() {
    let host = Host::new("");
    let inspection = host.inspect().unwrap();

    let volume = volume_with_data();
    fs::rename(volume.path(""), host.path("")).unwrap();
    assert!(host.destination(inspection).is_none());
    assert_eq!(host.open().identity, founder(1, 3).identity);
}

#[test]
fn a_store_that_appears_just_before_the_creation_keeps_its_identity() {
    let host = Host::new("");
    let destination = host.destination(host.inspect().unwrap()).unwrap();

    let volume = volume_with_data();
    fs::rename(volume.path("snap/state"), host.path("snap/state")).unwrap();
    let created = destination.create(&host.config, &founder(0, 1), None);
    assert!(created.is_err());
    assert_eq!(host.open().identity, founder(1, 3).identity);
}
