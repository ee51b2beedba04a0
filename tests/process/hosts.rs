//! Tests the server on hosts that differ from ours, which a preloaded library imitates.

use stele::proto::client::etcdserverpb::{
    CompactionRequest, DefragmentRequest, MemberAddRequest, RangeRequest, RequestOp,
    SnapshotRequest,
};
use tempfile::TempDir;
use tokio::task::JoinSet;

use crate::support::child::Command;
use crate::support::process::{Membership, Program, Server, Settings};
use crate::support::requests::{get_request, txn_request};
use crate::support::wait::Wait;
use crate::support::web::metric;

/// Compiles `source`. The library lasts as long as the returned directory.
fn preloading(source: &str) -> (Settings, TempDir) {
    let dir = tempfile::tempdir().expect("a directory");
    let library = format!("{}/preloaded.so", dir.path().display());
    let compiled = Command::new(std::env::var("CC").unwrap_or("cc".into()))
        .args(["-shared", "-fPIC", "-o", &library, source])
        .status();
    assert!(compiled.expect("a C compiler").success());
    let settings = Settings::new(Program::Stele).variable("LD_PRELOAD", &library);
    (settings, dir)
}

#[tokio::test]
async fn the_memory_limit_holds_with_many_cores() {
    const LIMIT_KIB: u64 = 512 << 10;
    let (settings, _dir) = preloading("tests/process/many_cores.c");
    let limit = format!("--stele-memory-bytes={}", LIMIT_KIB << 10);
    let server = Server::start(settings.argument(&limit)).await;
    // Each request decodes to over 100 MB.
    let request = txn_request(vec![RequestOp::default(); 700_000]);
    let mut calls = JoinSet::new();
    for _ in 0..8 {
        let (client, request) = (server.client(), request.clone());
        calls.spawn(async move { client.call(request).await.unwrap_err() });
    }
    for refusal in calls.join_all().await {
        assert!(
            refusal.message().contains("too many operations"),
            "{refusal}"
        );
    }
    let peak_kib = server.process_status("VmHWM").unwrap();
    assert!(peak_kib < LIMIT_KIB, "the server has used {peak_kib} KiB");
}

/// Writes 8 MiB and lists them. Returns the last revision.
async fn read_long_list(server: &Server) -> i64 {
    let client = server.client();
    let mut revision = 0;
    for number in 0..8 {
        revision = client.put(format!("k{number}"), vec![0; 1 << 20]).await;
    }
    let everything = RangeRequest {
        range_end: "l".into(),
        ..get_request("k")
    };
    assert_eq!(client.call(everything).await.unwrap().count, 8);
    revision
}

#[tokio::test]
async fn long_lists_have_a_low_priority_under_a_filter_that_allows_it() {
    let (settings, _dir) = preloading("tests/process/filter.c");
    let server = Server::start(settings.variable("ALLOW_ALL", "1")).await;
    read_long_list(&server).await;
    let threads = std::fs::read_dir(format!("/proc/{}/task", server.process_id().unwrap()));
    let niceness = threads.unwrap().find_map(|thread| {
        let stat = std::fs::read_to_string(thread.ok()?.path().join("stat")).ok()?;
        // Niceness is the 17th field after the thread's name.
        let (_, fields) = stat.split_once("(stele-lists) ")?;
        fields.split(' ').nth(16)?.parse::<i32>().ok()
    });
    let usual = rustix::process::nice(0).unwrap();
    assert_eq!(niceness, Some((usual + 5).min(19)));
}

#[tokio::test]
async fn a_filter_that_kills_for_changing_priorities_spares_the_server() {
    let (settings, _dir) = preloading("tests/process/filter.c");
    let mut server = Server::start(settings).await;
    let revision = read_long_list(&server).await;
    let client = server.client();
    let physical = true;
    let compaction = CompactionRequest { revision, physical };
    client.call(compaction).await.unwrap();
    client.call(DefragmentRequest {}).await.unwrap();
    let mut snapshot = client.stream(SnapshotRequest {}).await.unwrap();
    while snapshot.message().await.unwrap().is_some() {}
    drop((client, snapshot));
    server.signal("TERM");
    let status = server.wait_for_exit().await.expect("the server stops");
    // SIGSYS is signal 31.
    assert_ne!(
        std::os::unix::process::ExitStatusExt::signal(&status),
        Some(31)
    );
}

#[tokio::test]
async fn a_failing_statfs_stops_nothing() {
    let (settings, _dir) = preloading("tests/process/filter.c");
    let mut server = Server::start(settings.variable("FAIL_STATFS", "1")).await;
    // These writes need a second segment of the log.
    let revision = read_long_list(&server).await;
    server.client().compact(revision).await;
    server.client().call(DefragmentRequest {}).await.unwrap();

    let wait = Wait::until("the disk counts as unlimited");
    let address = server.address();
    while let free_bytes @ ..1e18 = metric(&address, "stele_space_disk_free_bytes")
        .await
        .unwrap()
    {
        wait.again(free_bytes).await;
    }

    server.kill();
    server.restart().await;
    assert_eq!(server.client().put("key", "").await, revision + 1);
}

/// A reserve without space would count as free space, and the alarm would come too late.
#[tokio::test]
async fn a_member_has_no_reserve_where_space_cannot_be_allocated_ahead() {
    let (settings, _dir) = preloading("tests/process/no_allocation.c");
    for errno in [0, libc::EOPNOTSUPP, libc::EINVAL] {
        let settings = settings.clone().log_level("info");
        let settings = settings.variable("ALLOCATION_ERRNO", &errno.to_string());
        let mut server = Server::start(settings).await;
        server.client().put("key", "").await;
        server.stop().await;

        let log = std::fs::read_to_string(server.log_path()).unwrap();
        assert_eq!(
            log.matches("cannot allocate space ahead").count(),
            1,
            "{log}"
        );
        let reserve = server.data_dir().join("member/snap/reserve.tmp");
        assert_eq!(reserve.read_dir().unwrap().count(), 0, "{errno}");
    }
}

/// The lookups of joining, of dialing and of the peer's certificate check all take six seconds.
#[tokio::test]
async fn a_member_joins_although_the_name_server_is_slow() {
    let (mut settings, dir) = preloading("tests/process/slow_names.c");
    let made = rcgen::generate_simple_self_signed(["peer.test".to_owned()]).unwrap();
    // No member dials this name, so the certificate check finds no earlier answer.
    let client = rcgen::generate_simple_self_signed(["client.test".to_owned()]).unwrap();
    for (option, pem) in [
        ("peer-cert-file", made.cert.pem()),
        ("peer-key-file", made.signing_key.serialize_pem()),
        ("peer-client-cert-file", client.cert.pem()),
        ("peer-client-key-file", client.signing_key.serialize_pem()),
        ("peer-trusted-ca-file", made.cert.pem() + &client.cert.pem()),
    ] {
        let file = dir.path().join(option);
        std::fs::write(&file, pem).unwrap();
        settings = settings.argument(&format!("--{option}={}", file.display()));
    }
    let mut listed = Vec::new();
    let [(mut first, _), (mut second, url)] = ["first", "second"].map(|name| {
        let mut server = Server::create(settings.clone());
        let address = server.peer_address();
        let port = address.rsplit(':').next().unwrap();
        let url = format!("https://peer.test:{port}");
        listed.push(format!("{name}={url}"));
        let settings = server.settings_mut();
        settings
            .arguments
            .push(format!("--listen-peer-urls=https://{address}"));
        settings.membership = Some(Membership {
            name: name.to_owned(),
            advertised_peer_url: url.clone(),
            initial_cluster: listed.join(","),
            is_new_cluster: name == "first",
        });
        (server, url)
    });
    first.restart().await;
    let add = MemberAddRequest {
        peer_ur_ls: vec![url],
        is_learner: false,
    };
    first.client().call(add).await.unwrap();
    second.restart().await;
    second.client().put("needs", "both").await;
}

#[tokio::test]
async fn an_import_works_where_open_folders_cannot_be_renamed() {
    let (settings, _dir) = preloading("tests/process/busy_folders.c");
    let mut server = Server::start(settings).await;
    server.client().put("key", "value").await;
    server.stop().await;
    let converted = server.convert_command().output().unwrap();
    assert!(converted.status.success(), "{converted:?}");
    server.restart().await;
    assert!(server.data_dir().join("member.before-stele").exists());
    assert_eq!(server.client().must(get_request("key")).await.count, 1);
}

#[tokio::test]
async fn threads_follow_the_memory_limit_unless_the_operator_chooses() {
    let (settings, _dir) = preloading("tests/process/many_cores.c");
    let small = settings.argument("--stele-memory-bytes=128MiB");
    let chosen = small.clone().variable("TOKIO_WORKER_THREADS", "64");

    let server = Server::start(small).await;
    assert!(server.process_status("Threads").unwrap() < 64);
    assert_ne!(server.process_status("THP_enabled"), Some(1));

    let server = Server::start(chosen).await;
    assert!(server.process_status("Threads").unwrap() > 64);
}
