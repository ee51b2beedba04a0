//! The tests that mount volumes. A restore at the start fits a small disk, or the leader has warned.
//! Nothing is archived underneath an unmounted volume. The tools refuse a disk that is too small.

use std::fs;

use stele::proto::client::etcdserverpb::DefragmentRequest;

use crate::place::{Place, wait_for_log};
use crate::support::process::{Program, Server, Settings};
use crate::support::volume::{Volume, run_script};

const WARNING: &str = "would not work: it needs about";

/// One MiB that compresses to one part in `ratio`.
fn value(ratio: usize) -> Vec<u8> {
    let mut noise = vec![0_u8; (1 << 20) / ratio];
    rand::fill(&mut noise[..]);
    Vec::from_iter(noise.chunks(256).map(|piece| piece.repeat(ratio))).concat()
}

/// Returns a member on a large disk, whose archive has a base with this many values.
async fn with_base(place: &Place, keys: usize, ratio: usize) -> Server {
    let settings = place.watchful().argument("--stele-archive-restore");
    fs::create_dir(place.path("archive")).unwrap();
    let mut server = Server::start(settings).await;
    server.stop().await;
    // The member archives nothing while the directory is missing.
    place.set_away(true);
    server.restart().await;
    for key in 0..keys {
        server
            .client()
            .put(format!("keys/{key}"), value(ratio))
            .await;
    }
    fs::create_dir(place.path("archive")).unwrap();
    place.wait_for(server.client().put("last", "").await).await;
    server
}

async fn come_back_on(server: &mut Server, volume: &Volume) {
    server.kill();
    server.settings_mut().arguments.push(volume.flag());
    server.restart().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "mounts a volume"]
async fn a_base_may_be_larger_than_the_disk() {
    let place = Place::directory();
    let volume = Volume::new(64);
    let mut server = with_base(&place, 80, 8).await;
    come_back_on(&mut server, &volume).await;
    assert_eq!(server.client().count("keys", 0).await, 80);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "mounts a volume"]
async fn twice_the_store_is_enough_and_the_leader_warns_of_less() {
    let place = Place::directory();
    let volume = Volume::new(135);
    let mut server = with_base(&place, 60, 1).await;
    // These writes are larger than the free space, so the replay must drop the compacted ones.
    let client = server.client();
    for key in (0..60).cycle().take(180) {
        let revision = client.put(format!("keys/{key}"), value(1)).await;
        client.compact(revision).await;
    }
    place.wait_for(client.put("last", "").await).await;
    come_back_on(&mut server, &volume).await;
    assert_eq!(server.client().count("keys", 0).await, 60);

    place.wait_for(server.client().put("last", "").await).await;
    let log = fs::read_to_string(server.log_path()).unwrap();
    assert!(!log.contains(WARNING), "{log}");
    volume.occupy(20);
    wait_for_log(&server, WARNING).await;

    // The next leader has a small store, but the base is as large as before.
    let client = server.client();
    for key in 0..60 {
        client.put(format!("keys/{key}"), "").await;
    }
    client.compact(client.put("last", "").await).await;
    client.must(DefragmentRequest {}).await;
    place.wait_for(client.put("last", "").await).await;
    server.stop().await;
    fs::write(server.log_path(), "").unwrap();
    server.restart().await;
    wait_for_log(&server, WARNING).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "mounts a volume"]
async fn the_archive_waits_for_a_bind_mount_of_the_same_file_system() {
    const MOUNT: &str = "mount --bind volume archive";
    const UNMOUNT: &str = "umount --lazy archive";
    let place = Place::directory();
    run_script(place.dir.path(), "mkdir volume archive");
    run_script(place.dir.path(), MOUNT);
    let server = Server::start(place.watchful()).await;
    place.wait_for(server.client().put("key", "").await).await;

    run_script(place.dir.path(), UNMOUNT);
    let revision = server.client().put("key", "").await;
    wait_for_log(&server, "its volume is no longer mounted").await;
    assert_eq!(fs::read_dir(place.path("archive")).unwrap().count(), 0);

    run_script(place.dir.path(), MOUNT);
    place.wait_for(revision).await;
    drop(server);
    run_script(place.dir.path(), UNMOUNT);
}

/// Another program may share the disk, so a tool must not fill it on the way to a certain failure.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "mounts a volume"]
async fn tools_refuse_what_cannot_fit() {
    let place = Place::directory();
    let mut server = with_base(&place, 30, 1).await;
    let endpoints = format!("--endpoints={}", server.url());
    let saved = place.stele(&["snapshot", "save", "saved.db", &endpoints]);
    saved.unwrap();

    let volume = Volume::new(20);
    let small = volume.path("").display().to_string();
    let assert_refuses = |line: String| {
        let error = place.stele(&Vec::from_iter(line.split(' '))).unwrap_err();
        assert!(error.contains("not enough disk space"), "{line}: {error}");
        let left = Vec::from_iter(fs::read_dir(&small).unwrap().flatten());
        assert!(
            left.iter().all(|it| it.file_name() == "lost+found"),
            "{line}: {left:?}"
        );
    };
    let (url, data_dir) = (&place.url, server.data_dir().display().to_string());
    assert_refuses(format!("snapshot save {small}/saved.db {endpoints}"));
    assert_refuses(format!("snapshot restore saved.db --data-dir={small}/data"));
    assert_refuses(format!("snapshot restore {url} --data-dir={small}/data"));
    assert_refuses(format!("archive restore {url} {small}/restored.db"));
    assert_refuses(format!("archive verify {url} --temp-dir={small}"));
    server.stop().await;
    assert_refuses(format!(
        "snapshot restore {data_dir} --data-dir={small}/data"
    ));
}

/// Only uncompressed copies of these values are larger than the disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "mounts a volume"]
async fn a_store_that_compresses_is_restored_but_not_converted_on_a_small_disk() {
    let place = Place::directory();
    let server = with_base(&place, 80, 8).await;
    let endpoints = format!("--endpoints={}", server.url());
    let saved = place.stele(&["snapshot", "save", "saved.db", &endpoints]);
    saved.unwrap();

    let volume = Volume::new(64);
    let restored = place.stele(&["snapshot", "restore", "saved.db", &volume.flag()]);
    restored.unwrap();
    let settings = Settings::new(Program::Stele).argument(&volume.flag());
    Server::start(settings).await.stop().await;

    let data_dir = volume.path("data").display().to_string();
    let error = place
        .stele(&["convert", "--to-etcd", &data_dir])
        .unwrap_err();
    assert!(error.contains("not enough disk space"), "{error}");
}
