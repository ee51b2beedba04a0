//! Tests deletions on a full disk: they fit, or are refused before anything happens.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use crate::requests::{NO_SPACE, SMALL, WRITE_BYTES};
use crate::support::process::{Program, Server, Settings};
use crate::support::volume::Volume;
use crate::support::wait::Wait;
use crate::support::web::metric;

/// Time for the member to measure its disk several times.
const SETTLING: Duration = Duration::from_secs(2);

#[tokio::test]
#[ignore = "mounts a volume"]
async fn a_member_that_takes_puts_also_takes_small_deletions() {
    let volume = Volume::new(100);
    let settings = Settings::new(Program::Stele).argument(&volume.flag());
    let server = Server::start(settings.argument("--stele-disk-reserve-bytes=-1")).await;
    let client = server.client();
    client.write(0, SMALL).await.unwrap();
    volume.fill(3);
    sleep(SETTLING).await;
    client.put_bystander().await.unwrap();
    client.delete_runaway().await;
    assert_eq!(client.count_at(0).await.unwrap(), 0);
}

/// Stores 50 MiB and leaves 40, including the reserve. That is too little to end the alarm.
/// The history gets a copy of each small value when its key is deleted.
async fn too_full_to_delete_all(volume: &Volume) -> Server {
    let mut server = Server::start(Settings::new(Program::Stele).argument(&volume.flag())).await;
    let client = server.client();
    for number in 0..(50 << 20) / WRITE_BYTES {
        client.write(number, SMALL).await.unwrap();
    }
    server.stop().await;
    server.restart().await;

    // A merge that loses its space to another program restarts the member, which is not the subject here.
    sleep(SETTLING).await;
    let wait = Wait::until("RocksDB's compactions have ended");
    let address = server.address();
    while metric(&address, "stele_storage_running_compactions")
        .await
        .unwrap()
        > 0.0
    {
        wait.again("one is running").await;
    }

    volume.run("fallocate --length 14MiB disk/spare");
    volume.exhaust().await;
    server.client().wait_for_alarm(true).await;
    volume.run("rm disk/spare");
    server
}

#[tokio::test]
#[ignore = "mounts a volume"]
async fn concurrent_deletions_do_not_count_on_the_same_room() {
    let volume = Volume::new(400);
    let mut server = too_full_to_delete_all(&volume).await;
    let client = server.client();
    let before = client.count_at(0).await.unwrap();
    let delete = async |eighth| client.delete_prefix(&format!("runaway/000{eighth}")).await;
    let outcomes = join_all((0..8).map(delete)).await;
    let refused = outcomes.iter().filter(|it| it.is_err()).count();
    assert!((4..8).contains(&refused), "{outcomes:?}");
    assert_eq!(client.count_at(0).await.unwrap(), before / 8 * refused);
    server.stop().await;
}

#[tokio::test]
#[ignore = "mounts a volume"]
async fn a_compaction_frees_a_disk_that_small_deletions_have_filled() {
    let volume = Volume::new(400);
    let server = too_full_to_delete_all(&volume).await;
    let client = server.client();
    let mut revision = 0;
    for number in 0..(50 << 20) / WRITE_BYTES {
        match client.delete_prefix(&format!("runaway/{number:06}/")).await {
            Ok(deleted_at) => revision = deleted_at,
            Err(refusal) if refusal.message().contains("compact first") => break,
            Err(status) => panic!("{status}"),
        }
    }
    client.compact(revision).await;
    client.wait_for_room().await;
}

#[tokio::test]
#[ignore = "mounts a volume"]
async fn a_deletion_that_would_fill_the_disk_is_refused() {
    let volume = Volume::new(400);
    let server = too_full_to_delete_all(&volume).await;
    let client = server.client();
    let refusal = client.delete_prefix("runaway/").await.unwrap_err();
    assert!(refusal.message().contains("delete fewer keys"), "{refusal}");
    client.delete_prefix("runaway/0001").await.unwrap();
    assert_eq!(client.count_at(2).await.unwrap(), WRITE_BYTES / SMALL);
}

/// Fills a volume with small values. Deleting a third of them then needs a compaction first.
async fn filled(volume: &Volume) -> Server {
    let settings = Settings::new(Program::Stele).argument(&volume.flag());
    let server = Server::start(settings.argument("--quota-backend-bytes=500000000")).await;
    // An alarm may end again when the member has trimmed its log.
    let mut written = 0;
    loop {
        let (more, status) = server.client().fill(written.., SMALL).await;
        assert_eq!(status.message(), NO_SPACE);
        if more == 0 {
            break;
        }
        written += more;
        sleep(SETTLING).await;
    }
    assert!(written > 2000, "{written}");
    server.client().wait_for_alarm(true).await;
    server
}

#[tokio::test]
#[ignore = "mounts a volume"]
async fn a_refused_deletion_keeps_the_history_and_its_advice_works() {
    let volume = Volume::new(500);
    let server = filled(&volume).await;
    let client = server.client();

    let refusal = client.delete_prefix("runaway/000").await.unwrap_err();
    assert!(refusal.message().contains("compact first"), "{refusal}");
    sleep(SETTLING).await;
    assert_eq!(client.count_at(2).await.unwrap(), WRITE_BYTES / SMALL);

    let revision = client.delete_prefix("nothing/").await.unwrap();
    client.compact(revision).await;
    let wait = Wait::until("the deletion fits");
    let revision = loop {
        match client.delete_prefix("runaway/000").await {
            Ok(revision) => break revision,
            Err(status) => wait.again(status).await,
        }
    };
    client.compact(revision).await;
    client.wait_for_room().await;
}
